package main

const (
	fsmFile      = "cachefsm/fsm.go"
	batcherFile  = "cachefsm/batcher.go"
	logBoundFile = "cachefsm/logbound.go"
	readFile     = "cachefsm/read.go"
	storeFile    = "cachefsm/internal/store/store.go"
	packetFile   = "internal/cluster/packet.go"
)

func cacheTest(run string) suite   { return suite{pkg: "./cachefsm", run: run} }
func storeTest(run string) suite   { return suite{pkg: "./cachefsm/internal/store", run: run} }
func clusterTest(run string) suite { return suite{pkg: "./internal/cluster", run: run} }

// raftMutants returns the mutants of raft replication.
func raftMutants() []mutant {
	return []mutant{
		{
			"Apply changes without a new format level",
			one("cachefsm/ratelimit/state.go", "sweepInterval = 125 *", "sweepInterval = 100 *"),
			cacheTest("TestRecordedLogsGiveTheSameResultsAndStates"),
		},
		{
			"an entry of a higher format level is applied",
			one("cachefsm/op/chunk.go", "CheckLevel(level)", "CheckLevel(FormatLevel)"),
			cacheTest("TestFSMAppliesNothingAfterHigherLevel"),
		},
		{
			"the format level rises on gossip alone",
			one("cachefsm/rise.go", "errs[i] = g.queryLevel(ctx, id)", "_, errs[i] = id, nil"),
			cacheTest("TestLeaderWithStaleGossipDoesNotRaiseTheLevel"),
		},
		{
			"a leader raises the format level after another one has led",
			one("cachefsm/rise.go", "r != nil && r.view == v", "r != nil"),
			cacheTest("TestLeaderChangeDuringRiseNeverGivesOldNodeTheNewLevel"),
		},
		{
			"the leader adds a node of a lower format level",
			one("cachefsm/rise.go", "return !isMember", "return !isMember && false"),
			cacheTest("TestLeaderAddsOldNodeOnlyAfterItsUpgradeAndSendsTheLevelInSnapshot"),
		},
		{
			"a replica skips a chunk that it cannot decode",
			one("cachefsm/op/chunk.go", "if !ok { return Entry{}, ErrMalformedEntry }", "if !ok { continue }"),
			cacheTest("TestFSMHaltsBeforeApplyingMalformedEntry"),
		},
		{
			"the leader appends an entry that it cannot decode",
			one("cachefsm/entry.go", "op.ParseEntry(entry); err != nil", "op.ParseEntry(entry); err != nil && false"),
			cacheTest("TestLeaderAppendsNoMalformedChunk"),
		},
		{
			"the checksum of a log entry is not verified",
			one("cachefsm/internal/store/checked.go", " || !bytes.Equal(l.Extensions, entryChecksum(l))", " || !bytes.Equal(nil, nil)"),
			storeTest("TestOpenReportsDamagedFile"),
		},
		{
			"a rejoining voter waits for raft's replication backoff",
			one("cachefsm/transport.go", "if !ok || a.term != term", "if true || !ok || a.term != term"),
			nodeTest("TestRejoinedVoterCatchesUpImmediately|TestVoterCatchesUpImmediatelyAfterTenMinutesAway"),
		},
		{
			"a follower applies entries beyond those verified by the leader",
			one("cachefsm/transport.go", "a.LeaderCommitIndex = min(a.LeaderCommitIndex, a.PrevLogEntry+uint64(len(a.Entries)))", ""),
			cacheTest("TestFollowerAppliesOnlyVerifiedEntries"),
		},
		{
			"a cloned node appears newer with each restart",
			one("internal/cluster/duplicate.go", "return errors.Join(found, c.id.uncountStart()) // a copy", "return found // a copy"),
			clusterTest("TestRestartedCopyDoesNotAppearNewer"),
		},
		{
			"a cloned node releases the lease of the original",
			one(holdFile, " && s.Incarnation>>32 >= h.FirstLocalIncarnation", ""),
			leaseTest("TestOldIncarnationEpochIsReleasedNotRenewed"),
		},
		{
			"a leader with a stalled disk remains leader",
			one("cachefsm/transport.go", "t.disk.UntilStalled(t.maxStall) < 0", "false"),
			cacheTest("TestLeaderWithStalledDiskIsReplaced"),
		},
		{
			"a vote request is not retried on a broken connection",
			one("cachefsm/transport.go", "retries < maxPooledConns", "retries < 0"),
			cacheTest("TestVoteRequestIsRetriedAfterVoterRestart"),
		},
		{
			"the log is compacted during a snapshot transfer",
			one(storeFile, "if to = min(to, st.FirstNeededIndex()-1); to < from {", "if to < from {"),
			cacheTest("TestCompactionWaitsForSlowSnapshotTransfer"),
		},
		{
			"the snapshot's own entry is trimmed",
			one(logBoundFile, "g.disk.FirstWithin(g.bound.snapshotIndex(),", "g.disk.FirstWithin(g.bound.snapshotIndex()+1,"),
			cacheTest("TestTrimKeepsEntryOfSnapshot"),
		},
		{
			"entries that are not applied are trimmed",
			one(logBoundFile, "keep = min(keep, g.raft.AppliedIndex())", ""),
			cacheTest("TestTrimKeepsEntriesThatAreNotAppliedYet"),
		},
		{
			"the log is trimmed during a restore in the background",
			one(logBoundFile, "func (g *Group) trimLog(needed uint64) { if g.loading.Load() {", "func (g *Group) trimLog(needed uint64) { if false {"),
			cacheTest("TestTrimWaitsForRestoreInBackground"),
		},
		{
			"a follower retains the log without a bound",
			one("cachefsm/transport.go", " && t.bound.mayRetain(p.index)", ""),
			cacheTest("TestTooSlowFollowerNeitherGrowsLogNorDelaysOthers"),
		},
		{
			"a stalled snapshot sender blocks the follower",
			one("cachefsm/raft.go", "if g.layer != nil {\n		g.layer.closeInbound()", "if false {\n		g.layer.closeInbound()"),
			cacheTest("TestFollowerVotesAfterSnapshotSenderFails"),
		},
		{
			"the election timeout is not adjusted for slow disks",
			one("cachefsm/leader.go", "		g.adjustElectionTimeout()\n", ""),
			cacheTest("TestElectionSucceedsOnSlowDisks"),
		},
		{
			"a linearizable read is served from local state",
			one("cachefsm/group.go", "if !linearizable || g.isStandaloneLeader() {", "if true {"),
			cacheTest("TestLinearizableReadIsNeverStale"),
		},
		{
			"a linearizable read is served from local state (chaos test)",
			one("cachefsm/group.go", "if !linearizable || g.isStandaloneLeader() {", "if true {"),
			suite{pkg: "./cachefsm", run: "TestHistoriesAreLinearizableUnderChaos", flags: "-chaos.seeds=20"},
		},
		{
			"a linearizable read does not confirm leadership",
			one(readFile, "	g.readRounds.Add(1)\n", "	if g.readRounds.Add(1) > 0 {\n		return true\n	}\n"),
			cacheTest("TestPartitionedLeaderFailsLinearizableRead"),
		},
		{
			"a linearizable read accepts confirmations from any term",
			one(readFile, "confirmed <- err == nil && reply.term == v.term", "confirmed <- err == nil && reply.term > 0"),
			cacheTest("TestLinearizableReadFailsWhenVotersHaveNewerTerm"),
		},
		{
			"a linearizable read does not wait for a majority",
			one(readFile, "missing := len(voters)/2 + 1", "missing := 1"),
			cacheTest("TestPartitionedLeaderFailsLinearizableRead"),
		},
		{
			"a new leader serves reads before it applies earlier entries",
			one("cachefsm/leader.go", "if err := g.raft.Barrier(g.o.Timeout).Error(); err != nil {", "if err := error(nil); err != nil {"),
			cacheTest("TestNewLeaderAppliesEarlierEntriesBeforeReads"),
		},
		{
			"a retry is applied twice",
			one(fsmFile, "if i, found := s.find(seq); found {", "if i, found := s.find(seq); found && false {"),
			cacheTest("TestRetryAfterLostReplyIsAppliedOnce"),
		},
		{
			"a retry is applied twice (chaos test)",
			one(fsmFile, "if i, found := s.find(seq); found {", "if i, found := s.find(seq); found && false {"),
			suite{pkg: "./cachefsm", run: "TestHistoriesAreLinearizableUnderChaos", flags: "-chaos.seeds=20"},
		},
		{
			"a retry is applied twice (cluster test)",
			one(fsmFile, "if i, found := s.find(seq); found {", "if i, found := s.find(seq); found && false {"),
			nodeTest("TestRetriedIncrementIsAppliedOnce"),
		},
		{
			"a retry is applied twice after a snapshot",
			one(fsmFile, "f.sessions = sessions", "_ = sessions"),
			cacheTest("TestRetryIsDeduplicatedAfterSnapshotInstall"),
		},
		{
			"a retry gets a new sequence number",
			one(batcherFile, "	if bt.chunk != nil {\n		return\n	}\n	var body", "	var body"),
			cacheTest("TestRetryAfterLostReplyIsAppliedOnce"),
		},
		{
			"a retry older than the deduplication window is applied",
			one(fsmFile, "if seq < s.oldest {", "if false {"),
			cacheTest("TestSessionsDeduplicateRetries"),
		},
		{
			"a late duplicate lowers the watermark, and is applied twice",
			one("cachefsm/session.go", "max(s.oldest, c.Oldest, ", "max(c.Oldest, "),
			cacheTest("TestLateDuplicateIsRefusedAfterItsResultIsDropped"),
		},
		{
			"the watermark passes an operation that its client still awaits",
			one("cachefsm/sequencer.go", "return first, s.awaited[0]", "return first, first"),
			cacheTest("TestOvertakenOpKeepsItsResult"),
		},
		{
			"the watermark stays at an operation that bypassed the batcher",
			one("cachefsm/group.go", "defer g.seq.end(seq)", ""),
			cacheTest("TestResultsAreDroppedOnceClientHasThem"),
		},
		{
			"a retry is sent after a long suspend and applied twice",
			one(batcherFile, "bt.isAbandoned() || bt.retryExpired()", "bt.isAbandoned()"),
			cacheTest("TestNoRetryAfterLongSuspend"),
		},
		{
			"a withdrawn operation gets a result",
			one("cachefsm/queue.go", "return b.err == nil && (b.withdrawn == nil || !b.withdrawn[i])", "return b.err == nil"),
			cacheTest("TestWithdrawnOpHasNoResult"),
		},
		{
			"uncommitted entries survive a snapshot install",
			one(storeFile, "	var last raft.Log\n", "	return false\n	var last raft.Log\n"),
			cacheTest("TestSnapshotInstallDiscardsUncommittedEntries"),
		},
		{
			"a delayed snapshot discards acknowledged entries",
			one(storeFile, "	var last raft.Log\n", "	return true\n	var last raft.Log\n"),
			cacheTest("TestDelayedSnapshotKeepsAcknowledgedEntries"),
		},
		{
			"raft shuts down before pending futures complete",
			one("cachefsm/group.go", "	g.waitForRaftFutures()\n	err = errors.Join(err, g.Close())\n", "	err = errors.Join(err, g.Close())\n	g.waitForRaftFutures()\n"),
			cacheTest("TestShutdownWaitsForCommittedChange"),
		},
		{
			"an appended entry is reported as committed too early",
			one("cachefsm/entry.go", "	out, err := g.commit(v, e)\n", "	out, err := g.commit(v, e)\n	if err != nil {\n		out, err = &applyResult{}, nil\n	}\n"),
			cacheTest("TestDoReportsUnknownOutcomeWhenLeaderLosesQuorum"),
		},
		{
			"a minority accepts writes",
			one(batcherFile, "	b, i, err := bt.q.join(ctx, o)\n", minorityWrites+"	b, i, err := bt.q.join(ctx, o)\n"),
			cacheTest("TestMinorityHasNoLeader"),
		},
		{
			"a minority accepts writes (cluster test)",
			one(batcherFile, "	b, i, err := bt.q.join(ctx, o)\n", minorityWrites+"	b, i, err := bt.q.join(ctx, o)\n"),
			nodeTest("TestMinorityRejectsWritesAfterRestart"),
		},
		{
			"a membership change may lose the quorum",
			one("cachefsm/members.go", "return v > 0 && a >= v/2+1", "return v > 0 || a >= v/2+1"),
			suite{pkg: "./cachefsm", run: "TestNextChangeIsSafe", flags: "-rapid.nofailfile"},
		},
		{
			"a voter leaves although the remaining ones cannot commit",
			one("cachefsm/leave.go", "case isVoter && !g.majorityStores(", "case false && !g.majorityStores("),
			nodeTest("TestLeaveIsUndoneIfRemainingVoterDoesNotReplicate"),
		},
		{
			"a node that leaves right after a crash is added again",
			one("internal/cluster/members.go", "if i.Meta.Leaving {", "if false {"),
			clusterTest("TestCrashedIncarnationDoesNotReplaceOneThatLeft"),
		},
		{
			"a leader with stale gossip promotes a node that leaves",
			one("cachefsm/members.go", "if g.peersByID()[g.o.ID].Leaving {", "if false {"),
			cacheTest("TestLeaderWithStaleGossipDoesNotPromoteLeavingNode"),
		},
		{
			"a client takes the share of a voter",
			one("node/limits.go", "return len(members)\n", "return len(voters)\n"),
			nodeTest("TestClientsDivideRateWithoutQuorum"),
		},
		{
			"a client that is no member has a share",
			one("node/limits.go", "case q.n.isClient():", "case false:"),
			nodeTest("TestClientThatIsNoMemberHasNoShareAndIsNotReady"),
		},
		{
			"clients raise the bound on allowances",
			one("internal/limiter/policy.go", "Voters: c.Quorum.Voters", "Voters: c.Quorum.Shares"),
			nodeTest("TestClientsDoNotRaiseTheBoundOnAllowances"),
		},
		{
			"the default legion quorum stays high after nodes have left",
			one("legion/run.go", "return min(l.cfg.Quorum, limit)", "return l.cfg.Quorum"),
			nodeTest("TestLeaveShrinksToOneNodeWithoutOutage"),
		},
		{
			"member names are not stored in the log",
			[]edit{
				{"cachefsm/raft.go", "return raft.ServerAddress(id + \" \" + name)", "_ = name\n	return raft.ServerAddress(id)"},
				{"cachefsm/members.go", "case p.Name != s.Name:", "case false:"}, // or the leader would store the names endlessly
			},
			nodeTest("TestDiskLossDuringOutageRemovesOldVoter"),
		},
		{
			"a failed disk write is acknowledged",
			one(storeFile, "	if err == nil || !st.raftStarted.Load() || st.shuttingDown.Load() {\n		return err\n	}\n", "	if true {\n		return nil\n	}\n"),
			cacheTest("TestLeaderWithFullDiskLosesNoAcknowledgedWrite"),
		},
		{
			"a failed disk is written to again",
			one(storeFile, "	case <-st.failed:\n		return st.err\n", ""),
			storeTest("TestStorageFailureIsPermanent"),
		},
		{
			"the state machine's clock follows each leader's wall clock",
			one("cachefsm/leader.go", "if v.stamp == 0 {", "if true {"),
			cacheTest("TestClockAdvancesAcrossLeaderChanges"),
		},
		{
			"the state machine's clock can go back",
			one(fsmFile, "f.at = max(f.at, e.Timestamp)", "f.at = e.Timestamp"),
			cacheTest("TestFSMClockNeverGoesBack"),
		},
		{
			"each node expires items by its local clock",
			one(fsmFile, "		f.state.Advance(f.at)\n", "		f.state.Advance(max(f.at, time.Duration(time.Now().UnixNano())))\n"),
			cacheTest("TestApplyIgnoresLocalClock"),
		},
		{
			"a digest depends on the order of the cache items",
			one("cachefsm/cache/digest.go", "sum[j] += ", "sum[j] += sum[j] + "),
			cacheTest("TestDigestAfterRestoreEqualsDigestAfterReplay"),
		},
		{
			"a snapshot loses the eviction order",
			one("cachefsm/cache/snapshot.go", "if s.recency != nil {", "if false {"),
			suite{pkg: "./cachefsm/cache", run: "TestRestoredReplicaEvictsSameItems|TestPolicyFormatsAreStable"},
		},
		{
			"a snapshot section with unknown state is skipped",
			one("cachefsm/sections.go", "case i < 0 && data.More():", "case false:"),
			cacheTest("TestSectionsAreRestoredByName"),
		},
		{
			"a digest depends on when idle sessions were swept",
			one("cachefsm/digest.go", "return s.idle(at)", "return false"),
			cacheTest("TestDigestAfterRestoreEqualsDigestAfterReplay"),
		},
		{
			"a node stops although no majority agrees on another digest",
			one("internal/health/statedigest/compare.go", "> len(voters)/2", ">= len(voters)/2"),
			suite{pkg: "./internal/health/statedigest", run: "TestCheckerStopsOnlyAnOutvotedReplica"},
		},
		{
			"items do not expire without writes",
			one("cachefsm/entry.go", "	if !g.fsm.timed.Load() {\n", "	if true {\n"),
			cacheTest("TestTicksExpireCounterWithoutWrites"),
		},
		{
			"items do not expire without writes (cluster test)",
			one("cachefsm/entry.go", "	if !g.fsm.timed.Load() {\n", "	if true {\n"),
			suite{pkg: "./e2e", run: "TestLimiterExampleIsClusterWide"},
		},
		{
			"the leader appends entries during a leadership transfer",
			one("cachefsm/transfer.go", "if !g.writes.paused.CompareAndSwap(false, true) {", "if false {"),
			cacheTest("TestTransferUnderLoad"),
		},
		{
			"a successor is nominated without the entry that the leader is writing",
			one("cachefsm/transfer.go", "if g.Disk().SyncAge >= g.o.Timeout {", "if true {"),
			cacheTest("TestTransferDuringLeaderWriteNeedsOneElection"),
		},
		{
			"a hung write prevents a leadership transfer",
			one("cachefsm/transfer.go", "if g.Disk().SyncAge >= g.o.Timeout {", "if false {"),
			cacheTest("TestTransferWaitsOneTimeoutForHungWrite"),
		},
		{
			"two nodes bootstrap a cluster at once",
			one("cachefsm/bootstrap.go", "if len(voters) < expect || voters[0] != self.ID {", "if len(voters) < expect {"),
			cacheTest("TestShouldBootstrap"),
		},
		{
			"a node that has seen a cluster bootstraps another",
			one("node/internal/bootstrap/bootstrap.go", "(b.Cluster == nil || !b.seen.Load())", "true"),
			nodeTest("TestPartlyJoinedNodePreventsBootstrap"),
		},
		{
			"a replaced node evicts its replacement",
			one("cachefsm/replaced.go", "if len(notice.Holders) == 0 {", "if true {"),
			nodeTest("TestReplacedDataDirIsRefused"),
		},
		{
			"namesakes: a voter evicts another",
			one("cachefsm/members.go", "sameName && s.Alive && !s.Voter", "sameName && s.Alive"),
			nodeTest("TestVotersWithOneNameSurviveRestartsAndAreReported"),
		},
		{
			"namesakes: a rebuilt node is promoted beside its old ID",
			one("cachefsm/members.go", "old.Silent && s.mayReplace(old)", "false"),
			nodeTest("TestRebuildBeforeFailureDetectionReplacesOldID"),
		},
		{
			"a leader does not step down after a failed write",
			one("cachefsm/group.go", "		g.stepDownAfterDiskFailure()\n", ""),
			cacheTest("TestLeaderWithFullDiskLosesNoAcknowledgedWrite"),
		},
		{
			"candidate: a snapshot does not end the election",
			one("cachefsm/transport.go", "if !t.followSender(a.RPCHeader, a.Term) {", "if false {"),
			cacheTest("TestCandidateAcceptsNoConfiguration"),
		},
		{
			"candidate: a configuration is accepted after TimeoutNow",
			one("cachefsm/transport.go", "return r != nil && r.State() == raft.Candidate", "return r != nil && false"),
			cacheTest("TestCandidateAcceptsNoConfiguration"),
		},
		{
			"a node without a cluster ID starts without its log",
			one("node/wiring.go", "o.StoresCreated = n.id.StoresCreated", `o.StoresCreated = n.id.ClusterID != ""`),
			nodeTest("TestNodeWithoutClusterIDRefusesToStartWithoutLog"),
		},
		{
			"a node starts without its log",
			one("cachefsm/rebuild.go", `if o.Dir == "" || !o.StoresCreated {`, "if true {"),
			nodeTest("TestNodeWithoutRaftStoreRefusesToStart"),
		},
		{
			"a voter votes before it has checked for a rollback",
			one("cachefsm/rebuild.go", "return isClosed(g.opened) && !isClosed(g.shut)", "return !isClosed(g.shut)"),
			cacheTest("TestRolledBackVoterDoesNotVoteWhileWitnessIsSlow"),
		},
		{
			"a legion is granted after a rollback",
			one("legion/granter.go", "if g.grantsSuspended || ", "if "),
			suite{pkg: "./node", run: "TestNoLeaseIsGrantedUntilMajorityAgreesAfterRollback", flags: "-tags=simulation"},
		},
		{
			"a lock is granted after a rollback",
			one("legion/lock/granter.go", "!g.suspended && ", ""),
			suite{pkg: "./node", run: "TestNoLeaseIsGrantedUntilMajorityAgreesAfterRollback", flags: "-tags=simulation"},
		},
		{
			"a restart forgets a rollback",
			one("cachefsm/rollback.go", "\tg.loadUnresolved()\n", "\tg.unresolved.seen = map[Rollback]bool{}\n"),
			suite{pkg: "./node", run: "TestNoLeaseIsGrantedUntilMajorityAgreesAfterRollback", flags: "-tags=simulation"},
		},
		{
			"a rolled-back node confirms a digest",
			one("cachefsm/digest.go", "if g.unresolved.local.Load() {", "if false {"),
			suite{pkg: "./node", run: "TestRolledBackNodeReportsNoDigests", flags: "-tags=simulation"},
		},
		{
			"a digest from before a rollback resolves it",
			one("internal/health/statedigest/rollback.go", "return d.Index < res.from", "return false"),
			suite{pkg: "./internal/health/statedigest", run: "TestRollbackIsResolvedOnlyByMajorityOfNewDigests"},
		},
		{
			"half of the voters resolve a rollback",
			one("internal/health/statedigest/rollback.go", "agree > len(voters)/2", "agree >= len(voters)/2"),
			suite{pkg: "./internal/health/statedigest", run: "TestRollbackIsResolvedOnlyByMajorityOfNewDigests"},
		},
		{
			"grants resume while a lease of the other history may be valid",
			one("internal/health/statedigest/rollback.go", " && time.Since(res.differed) > c.LeaseWait", ""),
			suite{pkg: "./internal/health/statedigest", run: "TestRollbackIsResolvedOnlyByMajorityOfNewDigests"},
		},
		{
			"a cluster bootstraps with fewer nodes than cluster-expect",
			one("cachefsm/bootstrap.go", "if len(voters) < expect || voters[0] != self.ID {", "if voters[0] != self.ID {"),
			nodeTest("TestNoBootstrapBelowClusterExpect"),
		},
	}
}

// minorityWrites is code that makes a node without a leader apply writes to its local state machine.
const minorityWrites = "	if bt.client != \"\" && bt.g.Leader() == \"\" && bt.g.isMember() {\n		bt.g.fsm.mu.Lock()\n		defer bt.g.fsm.mu.Unlock()\n" +
	"		return bt.g.fsm.state.Apply(bt.g.raft.AppliedIndex(), bt.g.fsm.at, o), nil, nil\n	}\n"

// clusterMutants returns the mutants of peer authentication, node identity and membership.
func clusterMutants() []mutant {
	return []mutant{
		{
			"a stale data directory is accepted",
			one("internal/cluster/duplicate.go", "known >= c.id.StartCount {", "known > 1<<31 {"),
			clusterTest("TestStaleDataDirIsRejected"),
		},
		{
			"a recently failed peer is retried only at the normal interval",
			one("internal/cluster/join.go", "c.hasNoLivePeer() || c.view.hasRecentFailure() || ", ""),
			clusterTest("TestNodesRejoinQuicklyAfterShortOutage"),
		},
		{
			"the addresses of host names are not saved",
			one("internal/cluster/cluster.go", "	c.spawn(c.saveAddressesLoop)\n", ""),
			nodeTest("TestClusterRestartsWhileDNSIsDown"),
		},
		{
			"startup waits for unreachable peers",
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
			"packets are not sealed (real sockets)",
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
			"any certificate is accepted",
			one("internal/cluster/cert.go", "	if err != nil || certs[0].IsCA || certNodeID(certs[0]) == \"\" {\n", "	if err != nil && false || certNodeID(certs[0]) == \"\" {\n"),
			clusterTest("TestVerifyAcceptsOnlyClusterCertificates"),
		},
		{
			"any certificate is accepted (real sockets)",
			one("internal/cluster/cert.go", "	if err != nil || certs[0].IsCA || certNodeID(certs[0]) == \"\" {\n", "	if err != nil && false || certNodeID(certs[0]) == \"\" {\n"),
			clusterTest("TestServerVerifiesClientCertificate"),
		},
		{
			"the node ID of a dialed peer is not verified",
			one("internal/cluster/hello.go", "if want != \"\" && id != want {", "if false {"),
			clusterTest("TestDialRejectsUnexpectedNodeID"),
		},
		{
			"two nodes with the same identity keep running",
			one("internal/cluster/duplicate.go", "if found.Incarnation < c.id.Incarnation() && time.Since(since) > duplicateGracePeriod {", "if false {"),
			clusterTest("TestLaterDuplicateExitsAfterPartitionHeals"),
		},
		{
			"a node of another cluster may join",
			one("internal/cluster/hello.go", "{ return ours != \"\" && theirs != \"\" && ours != theirs }", "{ return false && ours != theirs }"),
			clusterTest("TestClustersDoNotMergeThroughGossip"),
		},
		{
			"R29: the incarnation counter does not increase",
			one("internal/cluster/identity.go", "			i.StartCount++\n", "			i.StartCount = max(i.StartCount, 1)\n"),
			clusterTest("TestIdentityPersistsAcrossStarts"),
		},
		{
			"two nodes can use one data directory",
			one("internal/cluster/datadir.go", "	if errors.Is(err, unix.EWOULDBLOCK) {\n", "	if err = nil; errors.Is(err, unix.EWOULDBLOCK) {\n"),
			clusterTest("TestOpenIdentityErrors"),
		},
		{
			"a short cluster secret is accepted",
			one("internal/cluster/config.go", "const MinSecretLen = 32", "const MinSecretLen = 1"),
			clusterTest("TestConfigCheck"),
		},
	}
}

// requestMutants returns the mutants of rate limiting and request validation.
func requestMutants() []mutant {
	return []mutant{
		{
			"each node counts requests separately",
			one("internal/cache/cachesvc/service.go", "			if s.NodeLocal {\n				return svc.local, s.Name, true\n			}\n			return svc.group, s.Name, true", "			return svc.local, s.Name, true"),
			nodeTest("TestRateLimitIsExactAcrossThreeNodes"),
		},
		{
			"a request is allowed when its counter cannot be updated",
			one("internal/gateway/actions/cache/accessor.go", "	if a.failOpen {\n		return nil\n	}\n", "	if true {\n		return nil\n	}\n"),
			suite{pkg: "./internal/gateway/actions/cache", run: "TestFullCacheIsTemporaryError"},
		},
		{
			"rules read from the local replica by default",
			one("internal/gateway/actions/cache/accessor.go", "fresh: true, timeout: defaultTimeout}", "fresh: false, timeout: defaultTimeout}"),
			suite{pkg: "./internal/gateway/actions/cache", run: "TestReadsAreLinearizableByDefault"},
		},
		{
			"any user may use the admin socket",
			one("internal/host/apiserver/socket.go", "{ return peer == 0 || int64(peer) == int64(own) }", "{ return peer == 0 || int64(peer) >= 0 || own >= 0 }"),
			suite{pkg: "./internal/host/apiserver", run: "TestIsAuthorizedUID"},
		},
		{
			"the app socket permits administration",
			one("internal/host/apiserver/app.go", "{ return host.ScopeApp }", "{ return host.ScopeLocal }"),
			suite{pkg: "./node", run: "TestAppSocketPermitsOnlyLocksAndScopeUse"},
		},
		{
			"slow clients of the app socket keep out renewals",
			one("internal/host/apiserver/server.go", " && granted != host.ScopeApp {", " {"),
			suite{pkg: "./internal/host/apiserver", run: "TestSlowAppClientsBlockNeitherRequestsNorShutdown"},
		},
		{
			"unknown keys in an admin request are ignored",
			one("internal/host/routes.go", "	d.DisallowUnknownFields()\n", ""),
			suite{pkg: "./internal/host/apiserver", run: "TestHandlerRejectsInvalidRequests"},
		},
		{
			"control characters in a path are accepted",
			one("internal/gateway/gateway.go", "		if first == '0' || first == '1' || (first == '7' && second == 'f') {\n			return true\n", "		if first == '0' || first == '1' || (first == '7' && second == 'f') {\n			return false\n"),
			suite{pkg: "./internal/gateway", run: "TestGatewayRejectsInvalidRequests"},
		},
	}
}

// pendingWriteMutants are the rules under which the leader writes while it replicates.
func pendingWriteMutants() []mutant {
	const pending, transport = "cachefsm/internal/store/pending.go", "cachefsm/transport.go"
	waits := storeTest("TestCallsWaitForPendingWriteAndReportItsFailure")
	return []mutant{
		{
			"pending write: a follower returns early",
			one(transport, " || r.State() != raft.Leader {\n		return false", " {\n		return false"),
			cacheTest("TestFollowerAcknowledgesOnlySyncedEntries"),
		},
		{"pending write: the only voter returns early", one(transport, "voters >= 2", "voters >= 1"), cacheTest("TestOnlyVoterCommitsOnlySyncedEntries")},
		{
			"pending write: a configuration returns early",
			one(pending, "l.Type == raft.LogConfiguration", "false"),
			storeTest("TestConfigurationIsWrittenSynchronously"),
		},
		{"pending write: a second one starts", one(pending, "err := st.awaitWritable();", "err := st.Err();"), waits},
		{
			"pending write: a term is stored before it",
			one(storeFile, "func() error) error {\n	if err := st.awaitWritable();", "func() error) error {\n	if err := st.Err();"),
			waits,
		},
		{"pending write: its failure is forgotten", one(pending, "if w.err == nil {", "if true {"), waits},
		{"pending write: a held response ignores its result", one(pending, "case <-w.done:\n			return w.err", "case <-w.done:\n			return st.Err()"), waits},
		{
			"pending write: a response is not held",
			one(transport, "if len(args.Entries) == 0 {", "if true {"),
			cacheTest("TestNothingCommitsWhileOnlyTheLeadersWriteIsBlocked"),
		},
	}
}
