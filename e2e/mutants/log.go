package main

const (
	machineFile = "cachefsm/fsm.go"
	laneFile    = "cachefsm/batcher.go"
	freshFile   = "cachefsm/read.go"
	packetFile  = "internal/cluster/packet.go"
)

func cacheTest(run string) suite   { return suite{pkg: "./cachefsm", run: run} }
func clusterTest(run string) suite { return suite{pkg: "./internal/cluster", run: run} }

// ofTheLog are rules of what all nodes agree on.
func ofTheLog() []mutant {
	return []mutant{
		{
			"who comes back waits for the log as long as raft has it wait",
			one("cachefsm/transport.go", "if !ok || a.term != term", "if true || !ok || a.term != term"),
			nodeTest("TestRejoinedVoterCatchesUpImmediately"),
		},
		{
			"a member applies more than the leader has shown to be agreed on",
			one("cachefsm/transport.go", "a.LeaderCommitIndex = min(a.LeaderCommitIndex, a.PrevLogEntry+uint64(len(a.Entries)))", ""),
			cacheTest("TestFollowerAppliesOnlyVerifiedEntries"),
		},
		{
			"a copy of a node looks newer with each start",
			one("internal/cluster/duplicate.go", "return errors.Join(found, c.id.uncountStart()) // a copy", "return found // a copy"),
			clusterTest("TestRestartedCopyDoesNotAppearNewer"),
		},
		{
			"a copy of a node releases what its original holds",
			one(holdFile, " && s.Boot>>32 >= h.firstLocalIncarnation", ""),
			legionTest("TestOldIncarnationEpochIsReleasedNotRenewed"),
		},
		{
			"a leader whose disk hangs goes on leading",
			one("cachefsm/storage.go", "return since != 0 && ", "return false && "),
			cacheTest("TestLeaderWithStalledDiskIsReplaced"),
		},
		{
			"a broken connection costs a vote",
			one("cachefsm/transport.go", "retries < maxPooledConns", "retries < 0"),
			cacheTest("TestVoteRequestIsRetriedAfterVoterRestart"),
		},
		{
			"the log is shortened while a snapshot is on its way",
			one("cachefsm/storage.go", "if to = min(to, d.firstNeededIndex()-1); to < from {", "if to < from {"),
			cacheTest("TestCompactionWaitsForSlowSnapshotTransfer"),
		},
		{
			"who sends a snapshot may fall silent",
			one("cachefsm/raft.go", "if g.layer != nil {\n		g.layer.closeInbound()", "if false {\n		g.layer.closeInbound()"),
			cacheTest("TestFollowerVotesAfterSnapshotSenderFails"),
		},
		{
			"elections have as much time on a slow disk as on a fast one",
			one("cachefsm/leader.go", "		g.adjustElectionTimeout()\n", ""),
			cacheTest("TestElectionSucceedsOnSlowDisks"),
		},
		{
			"a fresh read is a local one",
			one("cachefsm/group.go", "if !linearizable || g.isStandaloneLeader() {", "if true {"),
			cacheTest("TestLinearizableReadIsNeverStale"),
		},
		{
			"a fresh read is a local one, under fire",
			one("cachefsm/group.go", "if !linearizable || g.isStandaloneLeader() {", "if true {"),
			cacheTest("TestHistoriesAreLinearizableUnderChaos"),
		},
		{
			"a fresh read asks nobody for the term",
			one(freshFile, "	g.readRounds.Add(1)\n", "	if g.readRounds.Add(1) > 0 {\n		return true\n	}\n"),
			cacheTest("TestPartitionedLeaderFailsLinearizableRead"),
		},
		{
			"a fresh read takes any answer for a yes",
			one(freshFile, "confirmed <- err == nil && a.term == v.term", "confirmed <- err == nil && a.term > 0"),
			cacheTest("TestLinearizableReadFailsWhenVotersHaveNewerTerm"),
		},
		{
			"a fresh read does not wait for a majority",
			one(freshFile, "missing := len(voters)/2 + 1", "missing := 1"),
			cacheTest("TestPartitionedLeaderFailsLinearizableRead"),
		},
		{
			"a new leader answers before it has what earlier ones acknowledged",
			one("cachefsm/leader.go", "if err := g.raft.Barrier(g.o.Timeout).Error(); err != nil {", "if err := error(nil); err != nil {"),
			cacheTest("TestNewLeaderAppliesEarlierEntriesBeforeReads"),
		},
		{
			"a retry is applied again",
			one(machineFile, "if p := s.slot(seq); p != nil && p.seq == seq {", "if p := s.slot(seq); p != nil && p.seq == seq && false {"),
			cacheTest("TestRetryAfterLostReplyIsAppliedOnce"),
		},
		{
			"a retry is applied again, under fire",
			one(machineFile, "if p := s.slot(seq); p != nil && p.seq == seq {", "if p := s.slot(seq); p != nil && p.seq == seq && false {"),
			cacheTest("TestHistoriesAreLinearizableUnderChaos"),
		},
		{
			"a retry is applied again, in a whole cluster",
			one(machineFile, "if p := s.slot(seq); p != nil && p.seq == seq {", "if p := s.slot(seq); p != nil && p.seq == seq && false {"),
			nodeTest("TestRetriedIncrementIsAppliedOnce"),
		},
		{
			"a retry after a snapshot is applied again",
			one(machineFile, "m.cluster, m.at, m.sessions = id, at, sessions", "m.cluster, m.at = id, at\n		_ = sessions"),
			cacheTest("TestRetryIsDeduplicatedAfterSnapshotInstall"),
		},
		{
			"a retry carries new numbers",
			one(laneFile, "	if l.chunk != nil {\n		return\n	}\n	var body", "	var body"),
			cacheTest("TestRetryAfterLostReplyIsAppliedOnce"),
		},
		{
			"a retry that is too old is applied",
			one(machineFile, "if s.highestSeq >= dedupWindow && seq <= s.highestSeq-dedupWindow {", "if false {"),
			cacheTest("TestSessionsDeduplicateRetries"),
		},
		{
			"a retry is sent after a long sleep, and applied again",
			one(laneFile, "l.isAbandoned() || l.retryExpired()", "l.isAbandoned()"),
			cacheTest("TestNoRetryAfterLongSuspend"),
		},
		{
			"what was never sent is answered",
			one("cachefsm/queue.go", "return b.err == nil && (b.withdrawn == nil || !b.withdrawn[i])", "return b.err == nil"),
			cacheTest("TestWithdrawnOpHasNoResult"),
		},
		{
			"what nobody agreed on outlives a snapshot",
			one("cachefsm/storage.go", "	var last raft.Log\n", "	return false\n	var last raft.Log\n"),
			cacheTest("TestSnapshotInstallDiscardsUncommittedEntries"),
		},
		{
			"a snapshot that comes late takes away what was acknowledged",
			one("cachefsm/storage.go", "	var last raft.Log\n", "	return true\n	var last raft.Log\n"),
			cacheTest("TestDelayedSnapshotKeepsAcknowledgedEntries"),
		},
		{
			"raft ends before those who wait for its answers",
			one("cachefsm/group.go", "	g.waitForRaftFutures()\n	err = errors.Join(err, g.Close())\n", "	err = errors.Join(err, g.Close())\n	g.waitForRaftFutures()\n"),
			cacheTest("TestShutdownWaitsForCommittedChange"),
		},
		{
			"what is appended counts as agreed before it is",
			one("cachefsm/entry.go", "	if err != nil || !ok {\n", "	if err != nil && !ok {\n		out, err, ok = &applyResult{}, nil, true\n	}\n	if err != nil || !ok {\n"),
			cacheTest("TestDoReportsUnknownOutcomeWhenLeaderLosesQuorum"),
		},
		{
			"a minority takes writes",
			one(laneFile, "	b, i, err := l.q.join(ctx, o)\n", minorityWrites+"	b, i, err := l.q.join(ctx, o)\n"),
			cacheTest("TestMinorityHasNoLeader"),
		},
		{
			"a minority takes writes, in a whole cluster",
			one(laneFile, "	b, i, err := l.q.join(ctx, o)\n", minorityWrites+"	b, i, err := l.q.join(ctx, o)\n"),
			nodeTest("TestMinorityRejectsWritesAfterRestart"),
		},
		{
			"a change of members may cost the majority",
			one("cachefsm/members.go", "return v > 0 && a >= v/2+1", "return v > 0 || a >= v/2+1"),
			suite{pkg: "./cachefsm", run: "TestNextChangeIsSafe", flags: "-rapid.nofailfile"},
		},
		{
			"names of members are not kept in the log",
			one("cachefsm/raft.go", "return raft.ServerAddress(id + \" \" + name)", "_ = name\n	return raft.ServerAddress(id)"),
			nodeTest("TestDiskLossDuringOutageRemovesOldVoter"),
		},
		{
			"a write that failed is acknowledged",
			one("cachefsm/storage.go", "	if err == nil || !d.raftStarted.Load() || d.shuttingDown.Load() {\n		return err\n	}\n", "	if true {\n		return nil\n	}\n"),
			cacheTest("TestLeaderWithFullDiskLosesNoAcknowledgedWrite"),
		},
		{
			"a disk that failed is written to again",
			one("cachefsm/storage.go", "	if d.isFailed() {\n		return d.err\n	}\n", ""),
			cacheTest("TestStorageFailureIsPermanent"),
		},
		{
			"the table's time is each leader's wall clock",
			one("cachefsm/leader.go", "if v.stamp = g.fsm.time(); v.stamp == 0 {", "if true {"),
			cacheTest("TestClockAdvancesAcrossLeaderChanges"),
		},
		{
			"the table's time goes back",
			one(machineFile, "m.at = max(m.at, e.Stamp)", "m.at = e.Stamp"),
			cacheTest("TestFSMClockNeverGoesBack"),
		},
		{
			"each node expires by its own clock",
			one(machineFile, "		m.state.Advance(m.at)\n", "		m.state.Advance(max(m.at, time.Duration(time.Now().UnixNano())))\n"),
			cacheTest("TestApplyIgnoresLocalClock"),
		},
		{
			"no tick ends what expires",
			one("cachefsm/entry.go", "	if !g.fsm.timed.Load() {\n", "	if true {\n"),
			cacheTest("TestTicksExpireCounterWithoutWrites"),
		},
		{
			"no tick ends what expires, in a whole cluster",
			one("cachefsm/entry.go", "	if !g.fsm.timed.Load() {\n", "	if true {\n"),
			suite{pkg: "./e2e", run: "TestLimiterExampleIsClusterWide"},
		},
		{
			"a leader appends while leadership is handed over",
			one("cachefsm/transfer.go", "if !g.writes.paused.CompareAndSwap(false, true) {", "if false {"),
			cacheTest("TestTransferUnderLoad"),
		},
		{
			"two begin a cluster at once",
			one("cachefsm/bootstrap.go", "if len(voters) < expect || voters[0] != self.ID {", "if len(voters) < expect {"),
			cacheTest("TestShouldBootstrap"),
		},
		{
			"a cluster begins with fewer nodes than it expects",
			one("cachefsm/bootstrap.go", "if len(voters) < expect || voters[0] != self.ID {", "if voters[0] != self.ID {"),
			nodeTest("TestNoBootstrapBelowClusterExpect"),
		},
	}
}

// minorityWrites has a node without a leader apply to its own table.
const minorityWrites = "	if l.client != \"\" && l.g.Leader() == \"\" && l.g.isMember() {\n		l.g.fsm.mu.Lock()\n		defer l.g.fsm.mu.Unlock()\n" +
	"		return l.g.fsm.state.Apply(l.g.raft.AppliedIndex(), l.g.fsm.at, o), nil\n	}\n"

// ofTheCluster are rules of who may connect, and of what is believed.
func ofTheCluster() []mutant {
	return []mutant{
		{
			"a data directory may be older than its node",
			one("internal/cluster/duplicate.go", "known >= c.id.Counter {", "known > 1<<31 {"),
			clusterTest("TestStaleDataDirIsRejected"),
		},
		{
			"who was lost a moment ago is looked for when the others are",
			one("internal/cluster/join.go", "if c.hasNoLivePeer() || c.view.hasRecentFailure() {", "if false {"),
			clusterTest("TestNodesRejoinQuicklyAfterShortOutage"),
		},
		{
			"a start waits for those who do not answer",
			one("internal/cluster/join.go", "results[i] == nil && !c.hasNoLivePeer() {", "results[i] == nil && c.resumeAddrs != nil {"),
			clusterTest("TestReadyDoesNotWaitForUnreachablePeer"),
		},
		{
			"packets are not sealed",
			append(one(packetFile, "	return s.own.Seal(dst, nonce[:], content, dst[start:start+1+saltSize])\n", "	_ = start\n	return append(append(dst, content...), make([]byte, 16)...)\n"),
				one(packetFile, "	salt := [saltSize]byte(packet[1:])\n	var nonce [12]byte\n	copy", "	if len(packet) > 0 {\n		return append([]byte(nil), packet[packetHeaderLen:len(packet)-16]...), nil\n	}\n	salt := [saltSize]byte(packet[1:])\n	var nonce [12]byte\n	copy")...),
			clusterTest("TestPacketSeal"),
		},
		{
			"packets are not sealed, on real sockets",
			append(one(packetFile, "	return s.own.Seal(dst, nonce[:], content, dst[start:start+1+saltSize])\n", "	_ = start\n	return append(append(dst, content...), make([]byte, 16)...)\n"),
				one(packetFile, "	salt := [saltSize]byte(packet[1:])\n	var nonce [12]byte\n	copy", "	if len(packet) > 0 {\n		return append([]byte(nil), packet[packetHeaderLen:len(packet)-16]...), nil\n	}\n	salt := [saltSize]byte(packet[1:])\n	var nonce [12]byte\n	copy")...),
			clusterTest("TestWrongSecretIsRejectedOnRealSockets"),
		},
		{
			"a nonce is used twice",
			one(packetFile, "	s.counter++\n", "	s.counter = 1\n"),
			clusterTest("TestPacketSeal"),
		},
		{
			"any certificate is taken",
			one("internal/cluster/cert.go", "	if err != nil || certs[0].IsCA || certNodeID(certs[0]) == \"\" {\n", "	if err != nil && false || certNodeID(certs[0]) == \"\" {\n"),
			clusterTest("TestVerifyAcceptsOnlyClusterCertificates"),
		},
		{
			"any certificate is taken, on real sockets",
			one("internal/cluster/cert.go", "	if err != nil || certs[0].IsCA || certNodeID(certs[0]) == \"\" {\n", "	if err != nil && false || certNodeID(certs[0]) == \"\" {\n"),
			clusterTest("TestServerVerifiesClientCertificate"),
		},
		{
			"whoever answers at an address is taken for the node that was there",
			one("internal/cluster/hello.go", "if want != \"\" && id != want {", "if false {"),
			clusterTest("TestDialRejectsUnexpectedNodeID"),
		},
		{
			"two nodes with one identity live on",
			one("internal/cluster/duplicate.go", "if found.Boot < c.id.Boot() && time.Since(since) > duplicateGracePeriod {", "if false {"),
			clusterTest("TestLaterDuplicateExitsAfterPartitionHeals"),
		},
		{
			"a node of another cluster is let in",
			one("internal/cluster/hello.go", "{ return ours != \"\" && theirs != \"\" && ours != theirs }", "{ return false && ours != theirs }"),
			clusterTest("TestClustersDoNotMergeThroughGossip"),
		},
		{
			"R29: the counter of boots does not grow",
			one("internal/cluster/identity.go", "			i.Counter++\n", "			i.Counter = max(i.Counter, 1)\n"),
			clusterTest("TestIdentityPersistsAcrossStarts"),
		},
		{
			"two nodes use one data directory",
			one("internal/cluster/identity.go", "	if errors.Is(err, unix.EWOULDBLOCK) {\n", "	if err = nil; errors.Is(err, unix.EWOULDBLOCK) {\n"),
			clusterTest("TestOpenIdentityErrors"),
		},
		{
			"a secret that can be guessed is taken",
			one("internal/cluster/config.go", "const minSecretLen = 32", "const minSecretLen = 1"),
			clusterTest("TestConfigCheck"),
		},
	}
}

// ofTheDoors are rules of who is answered, and what.
func ofTheDoors() []mutant {
	return []mutant{
		{
			"each node counts by itself",
			one("internal/cachesvc/service.go", "			if s.Node {\n				return c.local, s.Name, true\n			}\n			return c.group, s.Name, true", "			return c.local, s.Name, true"),
			nodeTest("TestRateLimitIsExactAcrossThreeNodes"),
		},
		{
			"a rule that cannot count lets the request pass",
			one("internal/actions/cache/accessor.go", "	if a.failOpen {\n		return nil\n	}\n", "	if true {\n		return nil\n	}\n"),
			suite{pkg: "./internal/actions/cache", run: "TestFullCacheIsTemporaryError"},
		},
		{
			"rules read what their own node has",
			one("internal/actions/cache/accessor.go", "fresh: true, timeout: defaultTimeout}", "fresh: false, timeout: defaultTimeout}"),
			suite{pkg: "./internal/actions/cache", run: "TestReadsAreLinearizableByDefault"},
		},
		{
			"anybody may ask the admin socket",
			one("api/socket.go", "{ return peer == 0 || int64(peer) == int64(own) }", "{ return peer == 0 || int64(peer) >= 0 || own >= 0 }"),
			suite{pkg: "./api", run: "TestIsAuthorizedUID"},
		},
		{
			"a misspelt key of a request is ignored",
			one("api/server.go", "	d.DisallowUnknownFields()\n", ""),
			suite{pkg: "./api", run: "TestHandlerRejectsInvalidRequests"},
		},
		{
			"control bytes in a path are let pass",
			one("internal/gateway/gateway.go", "		if first == '0' || first == '1' || first == '7' && second == 'f' {\n			return true\n", "		if first == '0' || first == '1' || first == '7' && second == 'f' {\n			return false\n"),
			suite{pkg: "./internal/gateway", run: "TestGatewayRejectsInvalidRequests"},
		},
	}
}
