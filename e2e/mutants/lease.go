package main

// simulated are the rules that the simulation of the lease takes away by itself, since no single line of the product
// holds them, or what they guard against is the simulation's own. It must list them and find each.
func simulated() []string {
	return []string{
		"incarnation reused",                   // R2
		"incarnation reused and no sweep",      // R2, R30
		"release ignores epoch",                // R3
		"expire ignores renewal index",         // R3
		"lease timing from local config",       // R4
		"the same, K 0.25 s",                   // R5: clocks off by 8.3 %
		"lord before first renewal",            // R7
		"reply confirms newest renewal",        // R8
		"hooks run in main process",            // R12
		"only guardian kills",                  // R13
		"ticket sent per daemon",               // R17
		"guardian exit ignored",                // R20
		"ticket sent while main is alive",      // R24
		"no era after a recovery",              // R28
		"renewal sequence reset",               // R29
		"no sweep",                             // R30
		"granter waits half the lease",         // W
		"guardian stalls up to 1.5 s, K 0.5 s", // S + Kd <= K
		"kill takes 10 s",                      // and what the promise leaves out
		"main and guardian both stopped",
		"main and guardian both killed",
		"machine frozen",
		"machine and clocks frozen",
	}
}

const (
	tableFile  = "cachefsm/lord/fsm.go"
	holdFile   = "legion/holder.go"
	renewFile  = "legion/renew.go"
	grantFile  = "legion/granter.go"
	actFile    = "legion/actions.go"
	sealFile   = "legion/seal.go"
	ticketFile = "legion/tickethandler.go"
)

func one(file, old, new string) []edit { return []edit{{file, old, new}} }

func lordTest(run string) suite   { return suite{pkg: "./cachefsm/lord", run: run} }
func legionTest(run string) suite { return suite{pkg: "./legion", run: run} }
func nodeTest(run string) suite   { return suite{pkg: "./node", run: run} }

// simulation is the lease's simulation, which stops at the first bad seed of each size.
func simulation(seeds string) suite {
	return suite{pkg: "./legion", run: "TestSimulation", flags: "-sim.seeds=" + seeds}
}

// ofTheTable are rules of the replicated commands.
func ofTheTable() []mutant {
	return []mutant{
		{
			"R1: a grant of a legion that is held is taken",
			one(tableFile, "s.Phase != Vacant || s.VacIndex != vacancyIndex {", "s.VacIndex != vacancyIndex {"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R1: a grant of an older vacancy is taken",
			one(tableFile, "s.Phase != Vacant || s.VacIndex != vacancyIndex {", "s.Phase != Vacant || vacancyIndex == 1<<63 {"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R2: any boot of the holder may renew, and a new boot takes its old epoch up",
			append(one("cachefsm/lord/state.go", "s.Holder == node && s.Boot == incarnation && s.Epoch", "s.Holder == node && s.Epoch"),
				one(holdFile, "	if s.Boot != h.incarnation {\n", "	if false {\n")...),
			simulation("60"),
		},
		{
			"R2: any boot of the holder may renew",
			one("cachefsm/lord/state.go", "s.Holder == node && s.Boot == incarnation && s.Epoch", "s.Holder == node && s.Epoch"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R2: late copies of renewals lengthen the wait",
			one(tableFile, "if one.Seq <= s.RenewSeq {", "if false {"),
			legionTest("TestDuplicateRenewalsDoNotDelayExpiry"),
		},
		{
			"R3a: what is only offered is handed over",
			one(tableFile, "if s.Phase != Held || s.Epoch != epoch {", "if s.Epoch != epoch {"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R3b: who is revoked renews on",
			one(tableFile, "one.Epoch) || s.Phase == Revoked {", "one.Epoch) {"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R3c, R3d: a release or an expiry counts for whatever epoch there is",
			append(one(tableFile, "s.Phase == Vacant || s.Epoch != epoch || s.Boot != incarnation {", "s.Phase == Vacant || epoch == 1<<63 || incarnation == 1<<63 {"),
				one(tableFile, "s.Phase == Vacant || s.Epoch != epoch || s.RenewIndex", "s.Phase == Vacant || epoch == 1<<63 || s.RenewIndex")...),
			simulation("60"),
		},
		{
			"R3c: a release of another epoch counts",
			one(tableFile, "s.Phase == Vacant || s.Epoch != epoch || s.Boot != incarnation {", "s.Phase == Vacant || epoch == 1<<63 || s.Boot != incarnation {"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R3c: a release of another boot counts",
			one(tableFile, "s.Phase == Vacant || s.Epoch != epoch || s.Boot != incarnation {", "s.Phase == Vacant || s.Epoch != epoch {"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R3d: an expiry counts although a renewal came in between",
			one(tableFile, " || s.RenewIndex != renewIndex ||", " || renewIndex == 1<<63 ||"),
			legionTest("TestStaleCommandsOfDeposedLeaderAreRefused"),
		},
		{
			"R28: epochs of a new era are not greater",
			one(tableFile, "max(t.era<<eraShift|index&(1<<eraShift-1), t.maxEpoch+1)", "index"),
			lordTest("TestEpochsOfALaterEraAreGreater"),
		},
		{
			"R28: a new era leaves the lord in place",
			one(tableFile, "s.Phase, s.RenewIndex = Revoked, index", "s.RenewIndex = index"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R12: a job of a legion is allowed again for the same time",
			one("cachefsm/lord/claims.go", "if found || i == 0 && len(j.claims) >= maxClaims {", "if found && at > maxTime || i == 0 && len(j.claims) >= maxClaims {"),
			lordTest("TestClaimRunSucceedsOncePerTime"),
		},
		{
			"R12: once a time of a job was taken back, those that are forgotten are allowed again",
			one("cachefsm/lord/claims.go", "	case len(j.claims) >= truncatedClaims:\n		return until\n", ""),
			lordTest("TestUnclaimDoesNotReopenEvictedTimes"),
		},
		{
			"R12: who is lord no more is allowed to begin a job",
			one("cachefsm/lord/claims.go", "s.Phase != Held || s.Epoch != epoch || s.Boot != incarnation {", "s.Phase == Vacant && epoch == 1<<63 && incarnation == 1<<63 {"),
			lordTest("TestClaimRunSucceedsOncePerTime"),
		},
		{
			"R12: a lord begins jobs without asking the others",
			one("node/crons.go", "	r, err := l.n.control.Do(ctx, lord.Fire(legion, epoch, l.n.id.Boot(), job, at))\n", "	var r op.Result\n	var err error\n"),
			nodeTest("TestLegionCronJobsRunAtMostOnceAcrossFailovers"),
		},
		{
			"R12: a lord that may begin a job no more keeps its time",
			one("internal/cron/runner.go", "		r.deps.Lords.TakeBack(j.Legion, epoch, j.Key(), at)\n		return errTooLate", "		return errTooLate"),
			suite{pkg: "./internal/cron", run: "TestLegionJobRunsOnceAndOnlyOnLord"},
		},
		{
			"R12: a lord whose hooks fail keeps the times of jobs that waited for them",
			one("internal/cron/runner.go", "		r.deps.Lords.TakeBack(j.Legion, epoch, j.Key(), at)\n	}\n}", "	}\n}"),
			suite{pkg: "./internal/cron", run: "TestClaimedButUnstartedRunIsUnclaimed"},
		},
		{
			"R16: a lord hook that failed and cannot be undone is told nobody",
			one("legion/holder.go", "		if !o.HookFailed {\n			h.closeEpoch()\n		}\n", "		h.closeEpoch()\n"),
			legionTest("TestNodeIsSuspendedWhenBothHooksFail"),
		},
		{
			"R12: a lord that hears too late that it may begin a job keeps its time",
			one("internal/cron/runner.go", "			defer r.deps.Lords.TakeBack(j.Legion, epoch, j.Key(), at)\n", ""),
			suite{pkg: "./internal/cron", run: "TestLegionJobRunsOnceAndOnlyOnLord"},
		},
		{
			"R33: the lord outside of the cluster expires",
			one(tableFile, "s.RenewIndex != renewIndex || s.Holder == External {", "s.RenewIndex != renewIndex {"),
			lordTest("TestCommandPreconditions"),
		},
	}
}

// ofTheHolder are rules of the node that holds a lease.
func ofTheHolder() []mutant {
	return []mutant{
		{
			"R4: the lease is as long as the node's own default",
			one(holdFile, "timing: s.Numbers, renewing: true", "timing: lord.Defaults(), renewing: true"),
			legionTest("TestLeaseTimingComesFromGrant"),
		},
		{
			"R5: the holder counts on one clock",
			one(renewFile, "return h.timing.Lease - now.Longest(h.leaseStart)", "return h.timing.Lease - (now.Boot - h.leaseStart.Boot)"),
			legionTest("TestHolderDeadlinesUseFasterClock"),
		},
		{
			"R5: lordship counts on one clock",
			one(renewFile, "return l.timing.Lease - l.timing.Soft - now.Longest(l.start)", "return l.timing.Lease - l.timing.Soft - (now.Boot - l.start.Boot)"),
			legionTest("TestLeaseValidityUsesFasterClock"),
		},
		{
			"R7: a grant is a lordship",
			one(holdFile, "		return h.stopGracefully(lord.Declined, \"offer declined\", out)\n	}\n	return out\n}",
				"		return h.stopGracefully(lord.Declined, \"offer declined\", out)\n	}\n	h.phase, h.workload, h.leaseStart, h.confirmed = phaseLord, workloadStarting, now, 1\n"+
					"	return append(out, holderAction{kind: doBecomeLord, epoch: h.epoch}, holderAction{kind: doStart, epoch: h.epoch, leaseStart: now})\n}"),
			simulation("600"),
		},
		{
			"R7: a first renewal that is confirmed late makes a lord",
			one(renewFile, "h.leaseLeft(now) >= h.timing.Soft+acceptMargin", "h.leaseLeft(now) > 0"),
			legionTest("TestHolderIsNotLordAfterLateFirstReply"),
		},
		{
			"R8: a confirmation counts for the newest request",
			one(renewFile, "at, known = r.at, true", "at, known = h.pending[len(h.pending)-1].at, true"),
			legionTest("TestReplyConfirmsOnlyItsOwnRenewal"),
		},
		{
			"R9: every renewal goes to the leader as known",
			one(actFile, "if try%2 == 0 {", "if true {"),
			legionTest("TestLordSurvivesPartitionFromLeaderOnly"),
		},
		{
			"R10: lordship has no soft deadline",
			one(renewFile, "return l.timing.Lease - l.timing.Soft - now.Longest(l.start)", "return l.timing.Lease - now.Longest(l.start)"),
			legionTest("TestLordshipIsComputedFromTheClock"),
		},
		{
			"R10: lordship is a flag that somebody takes away later",
			one("legion/legion.go", "return l.lease.Load().validFor(l.deps.Clock.Now()) > 0 }", "return l.lease.Load() != nil }"),
			legionTest("TestLordshipIsComputedFromTheClock"),
		},
		{
			"R11: a confirmation after the soft deadline brings the lordship back",
			one(holdFile, "if left <= h.timing.Soft && (h.phase", "if left <= 0 && (h.phase"),
			legionTest("TestHolderAbortsAtSoftDeadline"),
		},
		{
			"R13: main does not kill at the kill time",
			one(holdFile, "		out = append(out, holderAction{kind: doKill, epoch: h.epoch})\n	}\n	return out\n}\n\n// followState reacts to changes of the replicated lease state and of the node's intent.", "	}\n	return out\n}\n\n// followState reacts to changes of the replicated lease state and of the node's intent."),
			simulation("150"),
		},
		{
			"R14: a renewal that is refused changes nothing",
			one(renewFile, "return h.abortLostEpoch(\"a lease renewal was refused\", out)", "return out"),
			legionTest("TestHolderAbortsWhenRenewalIsRefused"),
		},
		{
			"R14: an entry that ends the epoch changes nothing",
			one(holdFile, "	case ended:\n", "	case ended && false:\n"),
			legionTest("TestHolderAbortsWhenStateEndsEpoch"),
		},
		{
			"R15: who stops to plan renews no more",
			one(holdFile, "h.phase, h.graceful, h.reason = phaseStopping, true, reason", "h.phase, h.graceful, h.renewing, h.reason = phaseStopping, true, false, reason"),
			legionTest("TestHandoverWaitsForDaemonExit"),
		},
		{
			"R16: a failed unlord hook releases the epoch all the same",
			one(holdFile, "h.renewing, h.undone = false, o.Undone\n	if !o.Undone {", "h.renewing, h.undone = false, true\n	if false {"),
			legionTest("TestFailedUnlordHookDelaysFailoverUntilExpiry"),
		},
		{
			"R20: the end of the guardian is not the end of the lordship",
			append(one(holdFile, "return h.abort(lord.Lost, \"the guardian exited\", out)\n}\n\n// onWorkloadDown handles the report that all processes of the epoch have been reaped.", "return out\n}\n\n// onWorkloadDown handles the report that all processes of the epoch have been reaped."),
				one(holdFile, "		out = h.abort(lord.Lost, \"the guardian exited\", out)\n", "")...),
			legionTest("TestGuardianExitEndsEpoch"),
		},
		{
			"R31: what an older boot holds is not released",
			one(holdFile, "if h.swept && s.Boot>>32 < h.incarnation>>32 &&", "if false && s.Boot>>32 < h.incarnation>>32 &&"),
			legionTest("TestRebootReleasesTheOldEpoch"),
		},
	}
}

// ofTheGranter are rules of who grants, and of who may be granted.
func ofTheGranter() []mutant {
	return []mutant{
		{
			"R5: whoever grants counts on one clock",
			one(grantFile, "waited := now.Shortest(g.renewedAt)", "waited := now.Boot - g.renewedAt.Boot"),
			legionTest("TestGranterUsesSlowerClock"),
		},
		{
			"R6: renewals are not counted from when they were seen",
			one(grantFile, "g.renewal, g.renewedAt = key, now", "g.renewal = key"),
			simulation("60"),
		},
		{
			"R6: whoever grants reads the clock before the table",
			append(one("legion/run.go", "	s := l.deps.State(l.cfg.Name)\n", "	now = l.deps.Clock.Now()\n	s := l.deps.State(l.cfg.Name)\n"),
				one("legion/run.go", "	now = l.deps.Clock.Now()\n	for _, event", "	for _, event")...),
			legionTest("TestReconcileReadsClockAfterState"),
		},
		{
			"a node that has not read the log is made place for",
			one(grantFile, "follows := best.Epoch >= s.Epoch", "follows := true"),
			legionTest("TestGranterDecisions"),
		},
		{
			"R26: a boot that is known dead is granted",
			one("legion/elect.go", "return !ok || incarnation != m.Boot", "return true || !ok || incarnation != m.Boot"),
			legionTest("TestDeadIncarnationIsNotGranted"),
		},
		{
			"R26: an offer that came to nothing is made again at once",
			one(grantFile, "g.missed[s.Holder] = now", "_ = now"),
			legionTest("TestMissedOfferExcludesNodeTemporarily"),
		},
		{
			"R27: an offer that is not taken waits for a whole lease",
			one(grantFile, "if waited >= s.Numbers.Offer {", "if expired {"),
			legionTest("TestUnacceptedOfferGoesToNextCandidate"),
		},
		{
			"R27: a lease is expired in half of its time",
			one(grantFile, "waited > s.Numbers.Wait()", "2*waited > s.Numbers.Wait()"),
			simulation("60"),
		},
		{
			"R28: after a restore a lord is granted at once",
			one(grantFile, "|| g.inEraWait(now, s) {", "{"),
			legionTest("TestNewEraDelaysGrantByExpiryWait"),
		},
		{
			"R28: a recovery begins no era",
			one("internal/backup/recovery.go", "r.control.Recover(id, eraCommand(at))", "r.control.Recover(id, nil)"),
			nodeTest("TestRecoverWaitsForLeaseOfOldLord"),
		},
		{
			"R28: a restore begins no era",
			one("internal/backup/recovery.go", "result.Cluster, eraCommand(at))", "result.Cluster, nil)"),
			nodeTest("TestEachRestoreCreatesNewClusterAndEra"),
		},
		{
			"a recovered cluster is the same one",
			one("internal/backup/recovery.go", "	id := bootstrap.NewClusterID()\n", "	id := r.id.ClusterID\n	_ = bootstrap.NewClusterID\n"),
			nodeTest("TestRecoverWaitsForLeaseOfOldLord"),
		},
		{
			"the quorum is ignored",
			one(grantFile, "enough := g.best != \"\" && g.votes >= g.quorum", "enough := g.best != \"\""),
			legionTest("TestNoLordBelowQuorum"),
		},
		{
			"the quorum is ignored, in a whole cluster",
			one(grantFile, "enough := g.best != \"\" && g.votes >= g.quorum", "enough := g.best != \"\""),
			nodeTest("TestNoLordBelowLegionQuorum"),
		},
		{
			"an arbiter rules",
			one("legion/elect.go", "|| m.Valor <= 0 ||", "||"),
			legionTest("TestElectNeverPicksIneligibleMember"),
		},
		{
			"equal valor takes over",
			one(grantFile, "best.Valor > holder.Valor && follows", "best.Valor >= holder.Valor && follows"),
			legionTest("TestEqualValorNeverPreempts"),
		},
	}
}

// ofSeals are rules of announcements and tickets.
func ofSeals() []mutant {
	return []mutant{
		{
			"announcements: the MAC is not checked",
			one(sealFile, "if !hmac.Equal(keys.sum(msg[:end]), msg[end:]) {", "if !hmac.Equal(keys.sum(msg[:end]), msg[end:]) && false {"),
			legionTest("TestOpenerRejectsReplayedAndTamperedMessages"),
		},
		{
			"announcements: the counter in the boot is ignored",
			one(sealFile, "if incarnation != peer.incarnation && incarnation>>32 <= peer.incarnation>>32 {", "if false {"),
			legionTest("TestOpenerRejectsReplayedAndTamperedMessages"),
		},
		{
			"announcements: the sequence is ignored",
			one(sealFile, "if incarnation == peer.incarnation && seq <= peer.seq {", "if false {"),
			legionTest("TestOpenerRejectsReplayedAndTamperedMessages"),
		},
		{
			"announcements: another legion secret is a member's",
			one(sealFile, "prk, err := hkdf.Extract(sha256.New, []byte(secret), []byte(saltSecret))", "prk, err := hkdf.Extract(sha256.New, []byte(secret[:0]), []byte(saltSecret))"),
			legionTest("TestNodeWithWrongSecretIsNotMember"),
		},
		{
			"R23: the MAC of a ticket is not checked",
			one("legion/ticket.go", "if hmac.Equal(t.mac(key, body), mac) {", "if hmac.Equal(t.mac(key, body), mac) || true {"),
			legionTest("TestStaleAndForgedTicketsHaveNoEffect"),
		},
		{
			"R23: a ticket is taken while a link to its boot is up",
			one(ticketFile, "if t.Linked != nil && t.Linked(k.Node, k.Boot) {", "if false {"),
			legionTest("TestStaleAndForgedTicketsHaveNoEffect"),
		},
		{
			"R32: a ticket of the leader's death waits for an election",
			one(ticketFile, "wg.Go(func() { t.campaignIfLeaderDead(ctx, k) })", ""),
			legionTest("TestTicketTriggersElectionWhenLordWasLeader"),
		},
	}
}
