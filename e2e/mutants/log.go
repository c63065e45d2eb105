package main

const (
	machineFile = "cachefsm/machine.go"
	laneFile    = "cachefsm/lane.go"
	freshFile   = "cachefsm/fresh.go"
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
			nodeTest("TestWhoComesBackCountsAtOnce"),
		},
		{
			"a member applies more than the leader has shown to be agreed on",
			one("cachefsm/transport.go", "a.LeaderCommitIndex = min(a.LeaderCommitIndex, a.PrevLogEntry+uint64(len(a.Entries)))", ""),
			cacheTest("TestAppliesWhatWasProven"),
		},
		{
			"a copy of a node looks newer with each start",
			one("internal/cluster/clone.go", "return errors.Join(found, c.id.takeBack()) // a copy", "return found // a copy"),
			clusterTest("TestCopyThatIsStartedAgain"),
		},
		{
			"a copy of a node releases what its original holds",
			one(holdFile, " && s.Boot>>32 >= h.firstLocalIncarnation", ""),
			legionTest("TestOldIncarnationEpochIsReleasedNotRenewed"),
		},
		{
			"a leader whose disk hangs goes on leading",
			one("cachefsm/disk.go", "return since != 0 && ", "return false && "),
			cacheTest("TestLeaderWhoseDiskHangs"),
		},
		{
			"a broken connection costs a vote",
			one("cachefsm/transport.go", "again < keptConns", "again < 0"),
			cacheTest("TestVoterThatHasStartedAnew"),
		},
		{
			"the log is shortened while a snapshot is on its way",
			one("cachefsm/disk.go", "if to = min(to, d.needed()-1); to < from {", "if to < from {"),
			cacheTest("TestSnapshotThatTakesLong"),
		},
		{
			"who sends a snapshot may fall silent",
			one("cachefsm/raft.go", "if g.layer != nil {\n		g.layer.hangUp()", "if false {\n		g.layer.hangUp()"),
			cacheTest("TestSenderOfASnapshotVanishes"),
		},
		{
			"elections have as much time on a slow disk as on a fast one",
			one("cachefsm/lead.go", "		g.allowForDisk()\n", ""),
			cacheTest("TestElectionsOnSlowDisks"),
		},
		{
			"a fresh read is a local one",
			one("cachefsm/group.go", "if !fresh || g.alone() {", "if true {"),
			cacheTest("TestFreshIsNeverStale"),
		},
		{
			"a fresh read is a local one, under fire",
			one("cachefsm/group.go", "if !fresh || g.alone() {", "if true {"),
			cacheTest("TestHistoriesUnderFire"),
		},
		{
			"a fresh read asks nobody for the term",
			one(freshFile, "	g.rounds.Add(1)\n", "	if g.rounds.Add(1) > 0 {\n		return true\n	}\n"),
			cacheTest("TestDeposedLeaderAnswersNoFreshRead"),
		},
		{
			"a fresh read takes any answer for a yes",
			one(freshFile, "said <- err == nil && a.term == v.term", "said <- err == nil && a.term > 0"),
			cacheTest("TestVotersOfALaterTermSayNo"),
		},
		{
			"a fresh read does not wait for a majority",
			one(freshFile, "missing := len(voters)/2 + 1", "missing := 1"),
			cacheTest("TestDeposedLeaderAnswersNoFreshRead"),
		},
		{
			"a new leader answers before it has what earlier ones acknowledged",
			one("cachefsm/lead.go", "if err := g.raft.Barrier(g.o.Timeout).Error(); err != nil {", "if err := error(nil); err != nil {"),
			cacheTest("TestANewLeaderWaitsForItsTable"),
		},
		{
			"a retry is applied again",
			one(machineFile, "if p := s.slot(seq); p != nil && p.seq == seq {", "if p := s.slot(seq); p != nil && p.seq == seq && false {"),
			cacheTest("TestLostAnswerIsAppliedOnce"),
		},
		{
			"a retry is applied again, under fire",
			one(machineFile, "if p := s.slot(seq); p != nil && p.seq == seq {", "if p := s.slot(seq); p != nil && p.seq == seq && false {"),
			cacheTest("TestHistoriesUnderFire"),
		},
		{
			"a retry is applied again, in a whole cluster",
			one(machineFile, "if p := s.slot(seq); p != nil && p.seq == seq {", "if p := s.slot(seq); p != nil && p.seq == seq && false {"),
			nodeTest("TestAnIncrementThatIsTriedAgainCountsOnce"),
		},
		{
			"a retry after a snapshot is applied again",
			one(machineFile, "m.cluster, m.at, m.sessions = id, at, sessions", "m.cluster, m.at = id, at\n		_ = sessions"),
			cacheTest("TestLostAnswerAcrossSnapshotInstall"),
		},
		{
			"a retry carries new numbers",
			one(laneFile, "	if l.chunk != nil {\n		return\n	}\n	var body", "	var body"),
			cacheTest("TestLostAnswerIsAppliedOnce"),
		},
		{
			"a retry that is too old is applied",
			one(machineFile, "if s.high >= window && seq <= s.high-window {", "if false {"),
			cacheTest("TestSessions"),
		},
		{
			"a retry is sent after a long sleep, and applied again",
			one(laneFile, "l.isVoid() || l.isOld()", "l.isVoid()"),
			cacheTest("TestNoRetryAfterALongSleep"),
		},
		{
			"what was never sent is answered",
			one("cachefsm/queue.go", "return b.err == nil && (b.leftOut == nil || !b.leftOut[i])", "return b.err == nil"),
			cacheTest("TestNoAnswerToWhatWasNeverSent"),
		},
		{
			"what nobody agreed on outlives a snapshot",
			one("cachefsm/disk.go", "	var last raft.Log\n", "	return false\n	var last raft.Log\n"),
			cacheTest("TestASnapshotClearsWhatNobodyAgreedOn"),
		},
		{
			"a snapshot that comes late takes away what was acknowledged",
			one("cachefsm/disk.go", "	var last raft.Log\n", "	return true\n	var last raft.Log\n"),
			cacheTest("TestALateSnapshotTakesNothingAway"),
		},
		{
			"raft ends before those who wait for its answers",
			one("cachefsm/group.go", "	g.awaitAnswers()\n	err = errors.Join(err, g.Close())\n", "	err = errors.Join(err, g.Close())\n	g.awaitAnswers()\n"),
			cacheTest("TestRunEndsInTheMiddleOfAChange"),
		},
		{
			"what is appended counts as agreed before it is",
			one("cachefsm/entry.go", "	if err != nil || !ok {\n", "	if err != nil && !ok {\n		out, err, ok = &outcome{}, nil, true\n	}\n	if err != nil || !ok {\n"),
			cacheTest("TestLeaderLosesMajority"),
		},
		{
			"a minority takes writes",
			one(laneFile, "	b, i, err := l.q.join(ctx, o)\n", minorityWrites+"	b, i, err := l.q.join(ctx, o)\n"),
			cacheTest("TestMinorityHasNoLeader"),
		},
		{
			"a minority takes writes, in a whole cluster",
			one(laneFile, "	b, i, err := l.q.join(ctx, o)\n", minorityWrites+"	b, i, err := l.q.join(ctx, o)\n"),
			nodeTest("TestAMinorityAfterARestartTakesNoWrite"),
		},
		{
			"a change of members may cost the majority",
			one("cachefsm/members.go", "return v > 0 && a >= v/2+1", "return v > 0 || a >= v/2+1"),
			suite{pkg: "./cachefsm", run: "TestNextChangeIsSafe", flags: "-rapid.nofailfile"},
		},
		{
			"names of members are not kept in the log",
			one("cachefsm/raft.go", "return raft.ServerAddress(id + \" \" + name)", "_ = name\n	return raft.ServerAddress(id)"),
			nodeTest("TestADiskLostWhileAllWereDownLeavesNoVoteBehind"),
		},
		{
			"a write that failed is acknowledged",
			one("cachefsm/disk.go", "	if err == nil || !d.armed.Load() || d.ending.Load() {\n		return err\n	}\n", "	if true {\n		return nil\n	}\n"),
			cacheTest("TestLeaderDiskFull"),
		},
		{
			"a disk that failed is written to again",
			one("cachefsm/disk.go", "	if d.isFailed() {\n		return d.err\n	}\n", ""),
			cacheTest("TestDiskStaysFailed"),
		},
		{
			"the table's time is each leader's wall clock",
			one("cachefsm/lead.go", "if v.stamp = g.machine.time(); v.stamp == 0 {", "if true {"),
			cacheTest("TestTimeOverLeaders"),
		},
		{
			"the table's time goes back",
			one(machineFile, "m.at = max(m.at, e.Stamp)", "m.at = e.Stamp"),
			cacheTest("TestStampsNeverGoBack"),
		},
		{
			"each node expires by its own clock",
			one(machineFile, "		m.table.Advance(m.at)\n", "		m.table.Advance(max(m.at, time.Duration(time.Now().UnixNano())))\n"),
			cacheTest("TestAnHourApart"),
		},
		{
			"no tick ends what expires",
			one("cachefsm/entry.go", "	if !g.machine.timed.Load() {\n", "	if true {\n"),
			cacheTest("TestTicksEndACounter"),
		},
		{
			"no tick ends what expires, in a whole cluster",
			one("cachefsm/entry.go", "	if !g.machine.timed.Load() {\n", "	if true {\n"),
			suite{pkg: "./e2e", run: "TestTheShippedLimiterIsOneLimitOnAnyNumberOfNodes"},
		},
		{
			"a leader appends while leadership is handed over",
			one("cachefsm/transfer.go", "if !g.writes.held.CompareAndSwap(false, true) {", "if false {"),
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
			nodeTest("TestNothingIsFoundedBelowClusterExpect"),
		},
	}
}

// minorityWrites has a node without a leader apply to its own table.
const minorityWrites = "	if l.client != \"\" && l.g.Leader() == \"\" && l.g.isMember() {\n		l.g.machine.mu.Lock()\n		defer l.g.machine.mu.Unlock()\n" +
	"		return l.g.machine.table.Apply(l.g.raft.AppliedIndex(), l.g.machine.at, o), nil\n	}\n"

// ofTheCluster are rules of who may connect, and of what is believed.
func ofTheCluster() []mutant {
	return []mutant{
		{
			"a data directory may be older than its node",
			one("internal/cluster/clone.go", "known >= c.id.Counter {", "known > 1<<31 {"),
			clusterTest("TestOldDataIsRefused"),
		},
		{
			"who was lost a moment ago is looked for when the others are",
			one("internal/cluster/join.go", "if c.aloneNow() || c.view.lostLately() {", "if false {"),
			clusterTest("TestShortOutage"),
		},
		{
			"a start waits for those who do not answer",
			one("internal/cluster/join.go", "results[i] == nil && !c.aloneNow() {", "results[i] == nil && c.resumed != nil {"),
			clusterTest("TestReadyWithoutTheSilentOne"),
		},
		{
			"packets are not sealed",
			append(one(packetFile, "	return s.own.Seal(dst, nonce[:], content, dst[start:start+1+saltSize])\n", "	_ = start\n	return append(append(dst, content...), make([]byte, 16)...)\n"),
				one(packetFile, "	salt := [saltSize]byte(packet[1:])\n	var nonce [12]byte\n	copy", "	if len(packet) > 0 {\n		return append([]byte(nil), packet[packetHead:len(packet)-16]...), nil\n	}\n	salt := [saltSize]byte(packet[1:])\n	var nonce [12]byte\n	copy")...),
			clusterTest("TestPacketSeal"),
		},
		{
			"packets are not sealed, on real sockets",
			append(one(packetFile, "	return s.own.Seal(dst, nonce[:], content, dst[start:start+1+saltSize])\n", "	_ = start\n	return append(append(dst, content...), make([]byte, 16)...)\n"),
				one(packetFile, "	salt := [saltSize]byte(packet[1:])\n	var nonce [12]byte\n	copy", "	if len(packet) > 0 {\n		return append([]byte(nil), packet[packetHead:len(packet)-16]...), nil\n	}\n	salt := [saltSize]byte(packet[1:])\n	var nonce [12]byte\n	copy")...),
			clusterTest("TestOtherSecretOnRealSockets"),
		},
		{
			"a nonce is used twice",
			one(packetFile, "	s.counter++\n", "	s.counter = 1\n"),
			clusterTest("TestPacketSeal"),
		},
		{
			"any certificate is taken",
			one("internal/cluster/cert.go", "	if err != nil || certs[0].IsCA || nodeOf(certs[0]) == \"\" {\n", "	if err != nil && false || nodeOf(certs[0]) == \"\" {\n"),
			clusterTest("TestVerify"),
		},
		{
			"any certificate is taken, on real sockets",
			one("internal/cluster/cert.go", "	if err != nil || certs[0].IsCA || nodeOf(certs[0]) == \"\" {\n", "	if err != nil && false || nodeOf(certs[0]) == \"\" {\n"),
			clusterTest("TestListenerChecksTheDialler"),
		},
		{
			"whoever answers at an address is taken for the node that was there",
			one("internal/cluster/hello.go", "if want != \"\" && id != want {", "if false {"),
			clusterTest("TestAnotherNodeAtAnAddress"),
		},
		{
			"two nodes with one identity live on",
			one("internal/cluster/clone.go", "if found.Boot < c.id.Boot() && time.Since(since) > clonePatience {", "if false {"),
			clusterTest("TestCopiedIdentitiesMeetLater"),
		},
		{
			"a node of another cluster is let in",
			one("internal/cluster/hello.go", "{ return ours != \"\" && theirs != \"\" && ours != theirs }", "{ return false && ours != theirs }"),
			clusterTest("TestOtherClusterIsNotGossipedIn"),
		},
		{
			"R29: the counter of boots does not grow",
			one("internal/cluster/identity.go", "			i.Counter++\n", "			i.Counter = max(i.Counter, 1)\n"),
			clusterTest("TestIdentityStays"),
		},
		{
			"two nodes use one data directory",
			one("internal/cluster/identity.go", "	if errors.Is(err, unix.EWOULDBLOCK) {\n", "	if err = nil; errors.Is(err, unix.EWOULDBLOCK) {\n"),
			clusterTest("TestIdentityRefusals"),
		},
		{
			"a secret that can be guessed is taken",
			one("internal/cluster/config.go", "const shortestSecret = 32", "const shortestSecret = 1"),
			clusterTest("TestCheck"),
		},
	}
}

// ofTheDoors are rules of who is answered, and what.
func ofTheDoors() []mutant {
	return []mutant{
		{
			"each node counts by itself",
			one("internal/cachesvc/service.go", "			if s.Node {\n				return c.local, s.Name, true\n			}\n			return c.group, s.Name, true", "			return c.local, s.Name, true"),
			nodeTest("TestExactlyTheLimitPassesOverThreeNodes"),
		},
		{
			"a rule that cannot count lets the request pass",
			one("internal/actions/cache/access.go", "	if a.open {\n		return nil\n	}\n", "	if true {\n		return nil\n	}\n"),
			suite{pkg: "./internal/actions/cache", run: "TestFull"},
		},
		{
			"rules read what their own node has",
			one("internal/actions/cache/access.go", "fresh: true, wait: deadline}", "fresh: false, wait: deadline}"),
			suite{pkg: "./internal/actions/cache", run: "TestReadsAreFreshUnlessARuleSaysOtherwise"},
		},
		{
			"anybody may ask the admin socket",
			one("api/socket.go", "{ return peer == 0 || int64(peer) == int64(own) }", "{ return peer == 0 || int64(peer) >= 0 || own >= 0 }"),
			suite{pkg: "./api", run: "TestMayAsk"},
		},
		{
			"a misspelt key of a request is ignored",
			one("api/server.go", "	d.DisallowUnknownFields()\n", ""),
			suite{pkg: "./api", run: "TestRefusedRequests"},
		},
		{
			"control bytes in a path are let pass",
			one("internal/gateway/gateway.go", "		if first == '0' || first == '1' || first == '7' && second == 'f' {\n			return true\n", "		if first == '0' || first == '1' || first == '7' && second == 'f' {\n			return false\n"),
			suite{pkg: "./internal/gateway", run: "TestRefusals"},
		},
	}
}
