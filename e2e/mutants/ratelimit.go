package main

// rateLimitMutants are the safety rules of the rate limit state machine.
func rateLimitMutants() []mutant {
	const dir = "cachefsm/ratelimit/"
	underFaults := suite{pkg: "./node", run: "TestNoIntervalExceedsTheLimitUnderRandomFaults", flags: "-window.seeds=20"}
	unit := func(run string) suite { return suite{pkg: "./" + dir, run: run} }
	withPrefetch := suite{pkg: "./node", run: "TestNoIntervalExceedsTheLimitWithPrefetchUnderRandomFaults", flags: "-window.seeds=20"}
	const hotKeys = "internal/limiter/hotkeys.go"
	lateTokens := suite{pkg: "./internal/limiter", run: "TestTokensThatArriveLateAreNotSpent"}
	return []mutant{
		{
			"limits: an entry expires one period after its first request",
			one(dir+"entries.go", "	es[i].expires = max(es[i].expires, at+s.period())\n", ""),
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
			one(dir+"entries.go", "cal.left(es[i].series) > 0 {", "es[i].series.param() == cal.end(r.Kind) {"),
			unit("TestQuotaFollowsTheWallClockAndNeverMovesBackwards"),
		},
		{
			"limits: a snapshot omits the position of the sweep",
			one(dir+"table.go", "cursor: t.cursor, ", ""),
			unit("TestReplicasFromSnapshotsStayIdentical"),
		},
		{
			"prefetch: a token is spent after its deadline",
			one(hotKeys, "if age >= spendLimit {", "if false {"),
			lateTokens,
		},
		{
			"prefetch: the deadline is counted from the arrival of the tokens",
			one("internal/limiter/prefetch.go", "b = newBatch(grant, sent)", "sent = l.cluster.Clock.Now()\n	b = newBatch(grant, sent)"),
			lateTokens,
		},
		{
			"prefetch: a node keeps and spends tokens for seconds",
			one(hotKeys, "ratelimit.TokenLifetime * 96 / 100", "ratelimit.TokenLifetime * 30"),
			withPrefetch,
		},
		{
			"prefetch: tokens are counted at the start of their lifetime",
			one(dir+"grant.go", "at: s.at + TokenLifetime,", "at: s.at,"),
			unit("TestTokensExpireOnePeriodAfterTheirLifetime"),
		},
		{
			"prefetch: a debit shortens the entry of earlier tokens",
			one(dir+"entries.go", "max(es[i].expires, at+s.period())", "at + s.period()"),
			unit("TestTokensExpireOnePeriodAfterTheirLifetime"),
		},
		{
			"prefetch: a grant is not clamped to the remainder",
			one(dir+"grant.go", "		n = min(n, (r.Remaining/cost-reservedRequests)/grantDivisor)\n", ""),
			unit("TestGrantIsClampedToAShareOfTheTightestRate"),
		},
		{
			"prefetch: the requested number of tokens is not checked",
			one(dir+"state.go", "d.int(1, MaxTokens)", "int64(d.Uvarint())"),
			unit("TestStateMachineRejectsPrefetchAndReturnOutOfRange"),
		},
		{
			"prefetch: a return is not clamped to its grant",
			one(dir+"grant.go", "min(u.tokens, g.tokens)", "u.tokens"),
			unit("TestReturnFreesOnlyTheTokensOfItsGrantAndOnlyOnce"),
		},
		{
			"prefetch: a return can be repeated",
			one(dir+"grant.go", "		s.grants.close(g)\n", ""),
			unit("TestReturnFreesOnlyTheTokensOfItsGrantAndOnlyOnce"),
		},
		{
			"prefetch: a return reaches a key that was reset or given another period",
			one(dir+"state.go", "			s.grants.closeAll(limitKey{string(c.limit), c.key})\n", ""),
			unit("TestReturnAfterAChangeToTheKeyFreesNoOtherRequests"),
		},
	}
}
