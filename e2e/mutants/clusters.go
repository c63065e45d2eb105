package main

// yieldingMutants break the rules that keep a second cluster from starting, or from running singletons.
func yieldingMutants() []mutant {
	const foreign = "internal/cluster/foreign.go"
	return []mutant{
		{
			"yielding: a spare grants leases beside production",
			one("node/yield.go", "case n.cluster.Yields():", "case false:"),
			nodeTest("TestRestoredSpareStartsNothingBesideProduction"),
		},
		{
			"yielding: equal clusters both grant leases",
			one(foreign, "theirs >= c.VoterStatus().Voters", "theirs > c.VoterStatus().Voters"),
			nodeTest("TestEqualClustersYieldUntilOneIsKept"),
		},
		{
			"yielding: a recovered node yields to a cluster without a quorum",
			one(foreign, "if s.HasLeader || s.isSoleVoter() {", "if true {"),
			nodeTest("TestRecoveredNodeRestartsBesideReturnedVoter"),
		},
		{
			"yielding: grants do not wait for the first join round",
			one("node/yield.go", "case waiting:", "case waiting && false:"),
			nodeTest("TestGrantsAndAdditionsWaitForFirstJoinRound"),
		},
		{
			"yielding: clusters that start together miss each other",
			one(foreign, "c.foreign.rejectingAddrs() {", "[]string{} {"),
			nodeTest("TestEqualClustersThatStartTogetherRunAtMostOneCopy"),
		},
		{
			"yielding: silence ends a record",
			one(foreign, "p.noQuorumSince = time.Time{}", "delete(t.byAddr, addr)"),
			nodeTest("TestRestoredSpareStartsNothingBesideProduction"),
		},
		{
			"yielding: an upgrade ends a record",
			one("node/wiring.go", "c.ResumeForeignRecords(foreign)", "_ = foreign"),
			nodeTest("TestYieldingNodeWithPeerKeepsYieldingAfterUpgrade"),
		},
		{
			"yielding: members are added",
			one("node/yield.go", ` || n.yieldReason() != ""`, ""),
			nodeTest("TestYieldingNodeWithPeerKeepsYieldingAfterUpgrade"),
		},
		{
			"yielding: members are promoted",
			one("cachefsm/members.go", "s.CaughtUp && s.Voter", "s.CaughtUp"),
			cacheTest("TestSuspendedAdditionsAllowOnlyRemovals"),
		},
		{
			"bootstrap: half of the join addresses is enough",
			one("internal/cluster/config.go", "2*c.Expect <= len(c.Join)", "2*c.Expect < len(c.Join)"),
			nodeTest("TestHalfOfJoinAddressesDoesNotBootstrap"),
		},
		{
			"bootstrap: a single node ignores a failed join",
			one("node/internal/bootstrap/bootstrap.go", " || b.awaitsJoin()", ""),
			nodeTest("TestSingleNodeBootstrapWaitsForJoinAddress"),
		},
		{
			"majority: a cluster grants before it has had one",
			one("node/yield.go", "if n.bootstrap.AwaitsMajority() {", "if false {"),
			nodeTest("TestMachinesThatRanAloneGrantNothingBehindFirewall"),
		},
		{
			"majority: a restored directory is trusted",
			one("node/backup/recovery.go", "err = bootstrap.RequireMajority(dir)", ""),
			nodeTest("TestRestoredSpareGrantsNothingBehindFirewall"),
		},
		{
			"bootstrap: a node with a low cluster-expect votes",
			one("cachefsm/members.go", "!s.Preferred && ExpectTooLow(", "false && ExpectTooLow("),
			nodeTest("TestNodeWithLowExpectVotesOnlyAfterItIsRaised"),
		},
		{
			"bootstrap: empty voters do not wait for a recovered client",
			one("node/internal/bootstrap/bootstrap.go", ">= cluster.BootstrapDelay", ">= 0"),
			nodeTest("TestEmptyVotersJoinRecoveredClient"),
		},
	}
}

// clusterIDMutants break the rules that keep each node in one cluster.
func clusterIDMutants() []mutant {
	const existing = "node/internal/bootstrap/existing.go"
	choice := nodeTest("TestEmptyNodeAcceptsStreamsOfOneClusterUntilTheyClose")
	return []mutant{
		{
			"cluster ID: an empty node accepts the streams of two clusters",
			one(existing, "if b.chosen != clusterID {", "if false {"),
			suite{pkg: "./node", run: "TestEmptyNodeFollowsAtMostOneOfTwoClusters", flags: "-clusters.seeds=18"},
		},
		{
			"cluster ID: the choice is not saved",
			one(existing, `[]byte(id+"\n")`, `[]byte("\n")`),
			nodeTest("TestNodeAdoptsItsChoiceAfterPowerCut"),
		},
		{
			"cluster ID: a node adopts an ID from gossip",
			one(existing, "return b.join(b.chosen)", `for _, m := range b.Alive() {
				if m.Meta.ClusterID != "" && m.Meta.ClusterID != b.chosen {
					return b.join(m.Meta.ClusterID)
				}
			}
			return b.join(b.chosen)`),
			nodeTest("TestEmptyNodeFollowsAtMostOneOfTwoClusters"),
		},
		{"cluster ID: the choice never lapses", one(existing, "b.streams.Load() == 0", "false"), choice},
		{"cluster ID: the choice lapses while a stream is open", one(existing, "b.streams.Load() == 0", "true"), choice},
		{"cluster ID: streams without an ID are refused", one(existing, "return nil, true", "return nil, false"), choice},
		{
			"cluster ID: a founder with entries follows another cluster",
			one(existing, " && b.mayChoose(peer, clusterID)", ""),
			nodeTest("TestFounderWithoutClusterIDRefusesOtherCluster"),
		},
		{
			"cluster ID: a founder adds members before it has the ID",
			one("node/yield.go", `n.cluster.Self().Meta.ClusterID == "" || `, ""),
			nodeTest("TestFounderAddsNoMemberBeforeClusterID"),
		},
		{
			"cluster ID: the connections of other clusters stay open",
			one("internal/cluster/cluster.go", "c.conns.closeForeign(m.ClusterID)", ""),
			nodeTest("TestNodeDisconnectsFromOtherClusterWhenItGetsID"),
		},
		{
			"cluster ID: the packets of other clusters are accepted",
			one("internal/cluster/transport.go", "theirs == clusterTag(ours)", "true"),
			suite{pkg: "./internal/cluster", run: "TestNodeThatMetTwoClustersLeavesGossipOfOther"},
		},
		{
			"cluster ID: the log of another cluster counts as caught up",
			one("cachefsm/members.go", " && reply.owner == g.o.LogOwner()", ""),
			cacheTest("TestLogOfOtherClusterNeverCountsAsCaughtUp"),
		},
	}
}
