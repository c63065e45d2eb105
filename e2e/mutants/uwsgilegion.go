package main

// uwsgiLegionMutants returns the mutants of the rules that avoid a second lord under uWSGI's legion protocol.
func uwsgiLegionMutants() []mutant {
	const electionFile, announceFile = "legion/uwsgilegion/election.go", "legion/uwsgilegion/announce.go"
	test := func(run string) suite { return suite{pkg: "./legion/uwsgilegion", run: run} }
	return []mutant{
		{
			"uWSGI protocol: members announce on independent timers",
			one(electionFile, "e.noteAnnouncement(now)", ""),
			test("TestMembersDoNotSilenceUWSGI"),
		},
		{
			"uWSGI protocol: every change is announced at once",
			one(announceFile, "e.extraDebt = debt", ""),
			test("TestMembersDoNotSilenceUWSGI"),
		},
		{
			"uWSGI protocol: a lord needs no quorum",
			one(electionFile, " || members < e.cfg.Quorum", ""),
			test("TestElectionNeedsQuorumAndAgreement"),
		},
		{
			"uWSGI protocol: packets queued during a pause are votes",
			one(electionFile, "peer.SeenAt >= e.ListeningSince+e.cfg.Freq/2", "true"),
			test("TestPausedLordIsNotElectedByQueuedPackets"),
		},
		{
			"uWSGI protocol: a valor change removes the member",
			one(announceFile, "withdrawal.ValorChange = true", ""),
			test("TestValorChangeWithdrawsOldValorOnlyFromUWSGI"),
		},
	}
}
