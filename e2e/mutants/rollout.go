package main

// rolloutMutants returns the mutants of "cohort reload --all".
func rolloutMutants() []mutant {
	const rollout, settle = "cmd/cohort/rollout.go", "cmd/cohort/settle.go"
	test := suite{pkg: "./cmd/cohort", run: "TestRolloutStopsBadChangeAtOneNode"}
	return []mutant{
		{"rollout: the lord of a changed legion is not first", one(rollout, "rank += notLord", "_ = notLord"), test},
		{"rollout: a failed rollout can be repeated", one(rollout, `legion != "" && r.gate.settle > 0`, "false"), test},
		{"rollout: a restart does not reset the settle time", one(settle, "d.PID, d.Restarts)", "d.PID)"), test},
		{
			"rollout: a new binary need not stay up",
			one(settle, "s.Version != n.before.Version", "false"),
			suite{pkg: "./cmd/cohort", run: "TestReloadAllStopsAtFirstFailure"},
		},
		{
			"rollout: another member takes over from a reconfigured lord",
			one("legion/handoff.go", "		r.standing.reconfigured = from.Epoch\n", ""),
			suite{pkg: "./legion", run: "TestReconfiguredLordWinsTheNextElectionOnly"},
		},
		{
			"rollout: a reconfigured lord is not preferred while its replica is behind",
			one("legion/standing.go", "behind := s.Epoch < k.reconfigured", "behind := false"),
			suite{pkg: "./legion", run: "TestReconfiguredLordWinsWhileItsReplicaIsBehind"},
		},
	}
}
