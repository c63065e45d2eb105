package main

// rateLimitMutants are the safety rules of the rate limit state machine.
func rateLimitMutants() []mutant {
	const dir = "cachefsm/ratelimit/"
	underFaults := suite{pkg: "./node", run: "TestNoIntervalExceedsTheLimitUnderRandomFaults", flags: "-window.seeds=20"}
	unit := func(run string) suite { return suite{pkg: "./" + dir, run: run} }
	return []mutant{
		{
			"limits: an entry expires one period after its first request",
			one(dir+"entries.go", "	es[i].expires = at + s.period()\n", ""),
			underFaults,
		},
		{
			"limits: a refund returns twice the cost",
			one(dir+"entries.go", "es[i].value -= cost;", "es[i].value -= 2 * cost;"),
			underFaults,
		},
		{
			"limits: a new leader adds the estimated length of the election to cluster time",
			one("cachefsm/leader.go", "stampClock{v, v.stamp, v.since}", "stampClock{v, v.stamp + 2*time.Second, v.since}"),
			underFaults,
		},
		{
			"limits: a refund reaches a key that was reset since the debit",
			one(dir+"state.go", " || t.record(pos).generation != f.generation", ""),
			unit("TestRefundDoesNothingOnceItsEntryIsGone"),
		},
		{
			"limits: a calendar period moves backwards",
			one(dir+"entries.go", "es[i].series.param() >= end {", "es[i].series.param() == end {"),
			unit("TestQuotaFollowsTheWallClockAndNeverMovesBackwards"),
		},
		{
			"limits: a snapshot omits the position of the sweep",
			one(dir+"table.go", "cursor: t.cursor, ", ""),
			unit("TestReplicasFromSnapshotsStayIdentical"),
		},
	}
}
