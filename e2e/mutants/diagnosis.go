package main

// diagnosisMutants each make status or the event history omit the cause of a fault.
func diagnosisMutants() []mutant {
	const dir = "internal/health/clusterhealth/"
	starved := nodeTest("TestStarvedNodeIsReportedInsteadOfDiskAndFirewall")
	return []mutant{
		{"diagnosis: the scheduling delay is not measured", one(dir+"monitor.go", "wg.Go(func() { m.watchScheduling(ctx) })", ""), starved},
		{"diagnosis: starvation is blamed on the disk", one(dir+"assess.go", "a.explainedByStarvation(reporter, p)", "false"), starved},
		{
			"diagnosis: an expiry omits what the holder saw",
			one("legion/run.go", "l.watchRenewals(now)", ""),
			nodeTest("TestLeaseExpiredSaysWhatHolderSaw"),
		},
		{
			"diagnosis: an election clears lock-not-held",
			one("legion/lock/health.go", "if !known {", "if !known || leaderless {"),
			randomSchedule("locks"),
		},
	}
}
