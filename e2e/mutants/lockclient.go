package main

// lockClientMutants returns the mutants of the client that holds a lock.
func lockClientMutants() []mutant {
	const contender, hold = "legion/lock/contender.go", "legion/lock/hold.go"
	test := func(run string) suite { return suite{pkg: "./legion/lock", run: run} }
	return []mutant{
		{
			"lock: the client releases when its command begins to stop",
			one(hold, "		case <-w.Down():\n			s.post(", "		case <-w.Ended():\n			s.post("),
			test("TestHoldReleasesOnlyWhenWorkloadIsDown"),
		},
		{
			"lock: a refused renewal counts as confirmed",
			one(contender, "		code = op.Refused\n", ""),
			test("TestHoldAbortsWhenRenewalIsRefused"),
		},
		{
			"lock: a response with an unknown status counts as a confirmation",
			one(contender, "	default:\n		return nil\n", ""),
			test("TestHoldTreatsUnknownStatusAsUnconfirmed"),
		},
		{
			"lock: the client does not kill its command at the kill time",
			one(hold, "s.workload.Kill()", "_ = s.workload"),
			test("TestHoldEnforcesDeadlinesWithoutNode"),
		},
		{
			"lock: the client starts its command on a drained node",
			one(contender, "out := c.Step(now) //", "var out []lease.Action //"),
			test("TestHoldKeepsWaitingAfterFailedOffer"),
		},
		{
			"lock: the client accepts a node with another boot clock",
			one(hold, "if err == nil && (node.Boot < before", "if false && (node.Boot < before"),
			test("TestHoldRefusesNodeWithOtherBootClock"),
		},
		{
			"lock: the granter offers a lock immediately after a recovery",
			one("legion/lock/granter.go", "ok && !eraWait {", "ok && (!eraWait || true) {"),
			suite{pkg: "./legion", run: "TestSimulation/locks", flags: "-sim.seeds=600"},
		},
		{
			"lock: --stop-signal is ignored",
			one("cmd/cohort/lock.go", "program.StopSignal = stopSignal", "_ = stopSignal"),
			e2eTest("failover", "TestLockSendsStopSignal"),
		},
		{
			"lock: SIGKILL in a planned stop is not reported",
			one("daemons/internal/guardian/phases.go", "g.program.noteKill(g)", ""),
			e2eTest("failover", "TestDrainReportsSIGKILLAndMissingStandby"),
		},
		{
			"lock: --max-hold signals only the main process",
			one("cmd/cohort/lock.go", "p.guardian.SignalAllOnStop()", ""),
			e2eTest("failover", "TestMaxHoldSignalsAllProcessesOnce"),
		},
		{
			"lock: exit code 0 is a success for a required lock",
			one("cachefsm/lord/lockruns.go", " && !l.Run.Required", ""),
			nodeTest("TestOnlyRequiredLockIsFailingAfterThreeFailures"),
		},
		{
			"lock: a waiter on the holder's node counts as a standby",
			one("legion/lock/health.go", "return m.ID != l.Holder", "return true"),
			nodeTest("TestRequiredLockNeedsWaiterOnAnotherNode"),
		},
		{
			"alarms: a restart loses the published problems",
			one("internal/health/clusterhealth/saved.go", "range saved {", "range saved[:0] {"),
			suite{pkg: "./node", run: "TestAlarmsClearOnceAfterAllNodesRestart", flags: "-tags=simulation"},
		},
		{
			"alarms: a restart clears lock-not-held before it can be detected",
			one("internal/health/clusterhealth/saved.go", "wait := redetectTime", "wait := settleTime"),
			suite{pkg: "./node", run: "TestAlarmsClearOnceAfterAllNodesRestart", flags: "-tags=simulation"},
		},
	}
}
