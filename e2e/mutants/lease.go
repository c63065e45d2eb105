package main

// simulatedRules returns the rules that the lease simulation disables internally, because no single source line
// implements them or because the fault exists only in the simulation. The simulation must have a row for each and
// detect its violation.
func simulatedRules() []string {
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
		"lock: release on a closed connection",
		"lock: a restarted node releases",
		"lock: release before the children have exited",
		"lock: the node renews on its own",
		"lock: the node confirms from its replica",
		"lock: only guardian kills",
		"lock: no wait after a recovery",
		"kill takes 10 s", // from here on: cases that the guarantee excludes
		"main and guardian both stopped",
		"main and guardian both killed",
		"machine frozen",
		"machine and clocks frozen",
		"lock: client and guardian both stopped",
	}
}

const (
	leaseFSMFile = "cachefsm/lord/fsm.go"
	holdFile     = "legion/lease/holder.go"
	renewFile    = "legion/lease/renew.go"
	grantFile    = "legion/granter.go"
	timerFile    = "legion/lease/timer.go"
	sealFile     = "legion/seal.go"
	ticketFile   = "legion/tickethandler.go"
)

func one(file, old, new string) []edit { return []edit{{file, old, new}} }

func lordTest(run string) suite   { return suite{pkg: "./cachefsm/lord", run: run} }
func legionTest(run string) suite { return suite{pkg: "./legion", run: run} }
func leaseTest(run string) suite  { return suite{pkg: "./legion/lease", run: run} }
func nodeTest(run string) suite   { return suite{pkg: "./node", run: run} }

// simulation selects the lease simulation, which stops at the first failing seed of each cluster size.
func simulation(seeds string) suite {
	return suite{pkg: "./legion", run: "TestSimulation", flags: "-sim.seeds=" + seeds}
}

// leaseFSMMutants returns the mutants of the replicated lease state machine and of job claims.
func leaseFSMMutants() []mutant {
	return []mutant{
		{
			"R1: a grant is accepted while the lease is held",
			one(leaseFSMFile, "s.Phase != Vacant || s.VacancyIndex != vacancyIndex {", "s.VacancyIndex != vacancyIndex {"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R1: a grant for an older vacancy is accepted",
			one(leaseFSMFile, "s.Phase != Vacant || s.VacancyIndex != vacancyIndex {", "s.Phase != Vacant || vacancyIndex == 1<<63 {"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R2: any incarnation of the holder may renew, and a new incarnation resumes the old epoch",
			append(one("cachefsm/lord/state.go", "s.Holder == node && s.Incarnation == incarnation && s.Epoch", "s.Holder == node && s.Epoch"),
				one(holdFile, "	if s.Incarnation != h.incarnation {\n", "	if false {\n")...),
			simulation("60"),
		},
		{
			"R2: any incarnation of the holder may renew",
			one("cachefsm/lord/state.go", "s.Holder == node && s.Incarnation == incarnation && s.Epoch", "s.Holder == node && s.Epoch"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R2: delayed duplicate renewals postpone expiry",
			one(leaseFSMFile, "if one.Seq <= s.RenewSeq {", "if false {"),
			legionTest("TestDuplicateRenewalsDoNotDelayExpiry"),
		},
		{
			"R3a: a handover is accepted for a lease that is only offered",
			one(leaseFSMFile, "if s.Phase != Held || s.Epoch != epoch {", "if s.Epoch != epoch {"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R3b: a revoked lease can be renewed",
			one(leaseFSMFile, "one.Epoch) || s.Phase == Revoked {", "one.Epoch) {"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R3c, R3d: release and expiry ignore the epoch",
			append(one(leaseFSMFile, "s.Phase == Vacant || s.Epoch != epoch || s.Incarnation != incarnation {", "s.Phase == Vacant || epoch == 1<<63 || incarnation == 1<<63 {"),
				one(leaseFSMFile, "s.Phase == Vacant || s.Epoch != epoch || s.RenewIndex", "s.Phase == Vacant || epoch == 1<<63 || s.RenewIndex")...),
			simulation("60"),
		},
		{
			"R3c: a release for another epoch is accepted",
			one(leaseFSMFile, "s.Phase == Vacant || s.Epoch != epoch || s.Incarnation != incarnation {", "s.Phase == Vacant || epoch == 1<<63 || s.Incarnation != incarnation {"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R3c: a release from another incarnation is accepted",
			one(leaseFSMFile, "s.Phase == Vacant || s.Epoch != epoch || s.Incarnation != incarnation {", "s.Phase == Vacant || s.Epoch != epoch {"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R3d: an expiry is accepted despite a newer renewal",
			one(leaseFSMFile, " || s.RenewIndex != renewIndex ||", " || renewIndex == 1<<63 ||"),
			legionTest("TestStaleCommandsOfDeposedLeaderAreRefused"),
		},
		{
			"R28: epochs do not increase in a new era",
			one(leaseFSMFile, "max(sm.era<<eraShift|index&(1<<eraShift-1), sm.maxEpoch+1)", "index"),
			lordTest("TestEpochsOfALaterEraAreGreater"),
		},
		{
			"R28: a recovery with a clock that is behind repeats epochs",
			one("cachefsm/lord/era.go", "maxEpoch+1<<secondShift", "maxEpoch"),
			lordTest("TestEpochsIncreaseAndStayExactWithAnyClock"),
		},
		{
			"R28: a new era does not revoke the lease",
			one(leaseFSMFile, "s.Phase = Revoked\n\t\t\ts.RenewIndex = index", "s.RenewIndex = index"),
			lordTest("TestCommandPreconditions"),
		},
		{
			"R12: the same scheduled run of a legion job can be claimed twice",
			one("cachefsm/lord/claims.go", "case !run.Scheduled.After(j.Last(run.Started)):", "case run.Scheduled.Before(j.Last(run.Started)):"),
			lordTest("TestClaimRunSucceedsOncePerTime"),
		},
		{
			"R12: evicted runs can be claimed again",
			one("cachefsm/lord/claims.go", "			j.floor = oldest.Until\n", ""),
			lordTest("TestUnclaimDoesNotReopenEvictedTimes"),
		},
		{
			"R12: a former lord can claim a job run",
			one("cachefsm/lord/claims.go", "s.Phase == Held && s.Epoch == run.Epoch && s.Incarnation == incarnation", "incarnation != 0"),
			lordTest("TestClaimRunSucceedsOncePerTime"),
		},
		{
			"R12: a lord starts jobs without a committed claim",
			one("internal/jobs/cron/history.go", "		_, err = r.do(ctx, cmd)\n", "		go r.do(ctx, cmd)\n"),
			suite{pkg: "./internal/jobs/cron", run: "TestStartedRunIsNotUnclaimed"},
		},
		{
			"R12: a run that can no longer start is not unclaimed",
			one("internal/jobs/cron/runner.go", "	if err != nil { // the claim may", "	if err == errTooLate { // the claim may"),
			suite{pkg: "./internal/jobs/cron", run: "TestLegionJobRunsOnceAndOnlyOnLord"},
		},
		{
			"R12: runs that waited for a failed lord hook are not unclaimed",
			one("internal/jobs/cron/runner.go", "		r.withdraw(j, run, last)\n	default:", "	default:"),
			suite{pkg: "./internal/jobs/cron", run: "TestClaimedButUnstartedRunIsUnclaimed"},
		},
		{
			"R16: a failed lord hook is not reported when the unlord hook also fails",
			one("legion/lease/holder.go", "		if !o.HookFailed {\n			h.closeEpoch()\n		}\n", "		h.closeEpoch()\n"),
			legionTest("TestNodeIsSuspendedWhenBothHooksFail"),
		},
		{
			"R12: a run whose claim is confirmed too late is not unclaimed",
			one("internal/jobs/cron/runner.go", "		err = errTooLate\n	}\n	if err != nil { //", "		return errTooLate\n	}\n	if err != nil { //"),
			suite{pkg: "./internal/jobs/cron", run: "TestLegionJobRunsOnceAndOnlyOnLord"},
		},
		{
			"R12: a recorded outcome can be replaced or withdrawn",
			one("cachefsm/lord/claims.go", "r.Outcome == RunRunning && r.SameClaim(run)", "r.SameClaim(run)"),
			lordTest("TestClaimRunSucceedsOncePerTime"),
		},
		{
			"R12: a stale lord leaves a gap in the records of a job",
			one("cachefsm/lord/claims.go", "case !last.Equal(j.Last(run.Started)), ", "case last.After(run.Started), "),
			lordTest("TestClaimRunSucceedsOncePerTime"),
		},
		{
			"R12: a replica that lags starts the schedule of a job again",
			one("cachefsm/lord/claims.go", "isCurrent := d.Uvarint() == j.Index", "isCurrent := d.Uvarint() <= j.Index"),
			lordTest("TestSetScheduleNeedsCurrentJobAndEpoch"),
		},
		{
			"R12: a preemption commits after a job has started",
			one(leaseFSMFile, "sm.JobsRunning(sm.get(peek.text()).Epoch) {", "peek.invalid {"),
			lordTest("TestClaimRunSucceedsOncePerTime"),
		},
		{
			"R33: the lease of an external lord expires",
			one(leaseFSMFile, "s.RenewIndex != renewIndex || s.Holder == External {", "s.RenewIndex != renewIndex {"),
			lordTest("TestCommandPreconditions"),
		},
	}
}

// holderMutants returns the mutants of the node that holds a lease.
func holderMutants() []mutant {
	return []mutant{
		{
			"R4: the holder uses its default lease timing instead of the grant's",
			one(holdFile, " s.Timing,", " lord.Defaults(),"),
			legionTest("TestLeaseTimingComesFromGrant"),
		},
		{
			"R5: the holder's deadlines use only one clock",
			one(renewFile, "return h.timing.Lease - now.MaxSince(h.leaseStart)", "return h.timing.Lease - (now.Boot - h.leaseStart.Boot)"),
			leaseTest("TestHolderDeadlinesUseFasterClock"),
		},
		{
			"R5: lease validity uses only one clock",
			one(renewFile, "return s.Timing.Lease - s.Timing.Soft - now.MaxSince(s.Start)", "return s.Timing.Lease - s.Timing.Soft - (now.Boot - s.Start.Boot)"),
			leaseTest("TestLeaseValidityUsesFasterClock"),
		},
		{
			"R7: a node becomes lord before its first renewal",
			one(holdFile, "		return h.StopGracefully(lord.Declined, \"offer declined\", out)\n	}\n	return out\n}",
				"		return h.StopGracefully(lord.Declined, \"offer declined\", out)\n	}\n	h.phase, h.workload, h.leaseStart, h.confirmed = Lord, workloadStarting, now, 1\n"+
					"	return append(out, Action{Kind: DoBecomeLord, Epoch: h.epoch}, Action{Kind: DoStart, Epoch: h.epoch, LeaseStart: now})\n}"),
			simulation("600"),
		},
		{
			"R7: a late reply to the first renewal makes the node lord",
			one(renewFile, "h.leaseLeft(now) >= h.timing.Soft+acceptMargin", "h.leaseLeft(now) > 0"),
			leaseTest("TestHolderIsNotLordAfterLateFirstReply"),
		},
		{
			"R8: any reply confirms the newest renewal",
			one(renewFile, "at = r.at", "at = h.pending[len(h.pending)-1].at"),
			leaseTest("TestReplyConfirmsOnlyItsOwnRenewal"),
		},
		{
			"R9: renewals are sent only to the known leader",
			one("legion/lease/route.go", "if try%2 == 0 {", "if true {"),
			legionTest("TestLordSurvivesPartitionFromLeaderOnly"),
		},
		{
			"R10: lease validity ignores the soft deadline",
			one(renewFile, "return s.Timing.Lease - s.Timing.Soft - now.MaxSince(s.Start)", "return s.Timing.Lease - now.MaxSince(s.Start)"),
			legionTest("TestLordshipIsComputedFromTheClock"),
		},
		{
			"R10: lease validity is a stored flag instead of a clock check",
			one("legion/legion.go", "return l.lease.Load().ValidFor(l.deps.Clock.Now()) > 0 }", "return l.lease.Load() != nil }"),
			legionTest("TestLordshipIsComputedFromTheClock"),
		},
		{
			"R11: a renewal confirmed after the soft deadline revives the lease",
			one(holdFile, "if left <= h.timing.Soft && (h.phase", "if left <= 0 && (h.phase"),
			leaseTest("TestHolderAbortsAtSoftDeadline"),
		},
		{
			"R13: the node does not kill the workload at the kill deadline",
			one(holdFile, "		out = append(out, Action{Kind: DoKill, Epoch: h.epoch})\n	}\n	return out\n}\n\n// followState reacts to changes of the replicated lease state and of the node's intent.", "	}\n	return out\n}\n\n// followState reacts to changes of the replicated lease state and of the node's intent."),
			simulation("150"),
		},
		{
			"R14: a refused renewal is ignored",
			one(renewFile, "return h.abortLostEpoch(\"a lease renewal was refused\", out)", "return out"),
			leaseTest("TestHolderAbortsWhenRenewalIsRefused"),
		},
		{
			"R14: a log entry that closes the epoch is ignored",
			one(holdFile, "	case ended:\n", "	case ended && false:\n"),
			leaseTest("TestHolderAbortsWhenStateEndsEpoch"),
		},
		{
			"R15: renewals stop during a graceful handover",
			one(holdFile, "h.graceful = true", "h.graceful = true\n\th.renewing = false"),
			legionTest("TestHandoverWaitsForDaemonExit"),
		},
		{
			"W: the granter does not wait for the cleanup time",
			one("cachefsm/lord/lord.go", "float64(t.Lease+t.Cleanup)", "float64(t.Lease)"),
			legionTest("TestSimulationWithUnlordHooks"),
		},
		{
			"R16: a handover is revoked while the unlord hooks run",
			one(timerFile, "RevokeMargin > s.UnlordTime", "RevokeMargin > 0"),
			legionTest("TestHandoverWaitsForSlowUnlordHook"),
		},
		{
			"R16: a blocking holder stops renewing when an unlord hook fails",
			one(holdFile, "	case !intent.Block:\n", "	case true:\n"),
			legionTest("TestBlockKeepsLeaseWhileUnlordHookFails"),
		},
		{
			"R16: the epoch is released although the unlord hook failed",
			one(holdFile, "h.undone = o.Undone\n	if !o.Undone {", "h.undone = true\n	if false {"),
			legionTest("TestFailedUnlordHookDelaysFailoverUntilExpiry"),
		},
		{
			"R20: the node remains lord after its guardian exits",
			append(one(holdFile, "return h.abort(lord.Lost, DetailGuardianExit, out)\n}\n\n// OnWorkloadDown handles the report that all processes of the epoch have been reaped.", "return out\n}\n\n// OnWorkloadDown handles the report that all processes of the epoch have been reaped."),
				one(holdFile, "		out = h.abort(lord.Lost, DetailGuardianExit, out)\n", "")...),
			legionTest("TestGuardianExitEndsEpoch"),
		},
		{
			"R31: the lease of a previous incarnation is not released",
			one(holdFile, "if h.swept && ranHereEarlier &&", "if false && ranHereEarlier &&"),
			legionTest("TestRebootReleasesTheOldEpoch"),
		},
	}
}

// granterMutants returns the mutants of granting leases and of candidate eligibility.
func granterMutants() []mutant {
	return []mutant{
		{
			"R5: the granter uses only one clock",
			one(timerFile, "waited := now.MinSince(t.renewedAt)", "waited := now.Boot - t.renewedAt.Boot"),
			legionTest("TestGranterUsesSlowerClock"),
		},
		{
			"R6: observing a renewal does not restart the expiry wait",
			one(timerFile, "t.renewedAt = now", ""),
			simulation("60"),
		},
		{
			"R6: the granter reads the clock before the lease state",
			append(one("legion/run.go", "	s := l.deps.State(l.cfg.Name)\n", "	now = l.deps.Clock.Now()\n	s := l.deps.State(l.cfg.Name)\n"),
				one("legion/run.go", "	now = l.deps.Clock.Now()\n	l.watchRenewals", "	l.watchRenewals")...),
			legionTest("TestReconcileReadsClockAfterState"),
		},
		{
			"a node that is behind on the log preempts the lord",
			one(grantFile, "follows := best.Epoch >= s.Epoch", "follows := true"),
			legionTest("TestGranterDecisions"),
		},
		{
			"R26: the lease is granted to an incarnation that is known to be dead",
			one("legion/elect.go", "return !e.isDead(m)", "return true"),
			legionTest("TestDeadIncarnationIsNotGranted"),
		},
		{
			"R26: a missed offer is repeated immediately",
			one(grantFile, "g.missed[s.Holder] = now", "_ = now"),
			legionTest("TestMissedOfferExcludesNodeTemporarily"),
		},
		{
			"R27: an unaccepted offer lasts a full lease period",
			one(timerFile, "if waited >= s.Timing.Offer {", "if expired {"),
			legionTest("TestUnacceptedOfferGoesToNextCandidate"),
		},
		{
			"R27: a lease expires after half the wait",
			one(timerFile, "waited > s.Timing.ExpiryWait()", "2*waited > s.Timing.ExpiryWait()"),
			simulation("60"),
		},
		{
			"R28: a lease is granted immediately after a restore",
			one(grantFile, "g.timer.InEraWait(now, s, longest)", "false && g.timer.InEraWait(now, s, longest)"),
			legionTest("TestNewEraDelaysGrantByExpiryWait"),
		},
		{
			"R28: a recovery does not start a new era",
			one("node/backup/recovery.go", "d.control.Recover(id, eraCommand(at))", "d.control.Recover(id, nil)"),
			nodeTest("TestRecoverWaitsForLeaseOfOldLord"),
		},
		{
			"R28: a restore does not start a new era",
			one("node/backup/recovery.go", "result.Cluster, restoredEraCommand(at, result.Backup.At))", "result.Cluster, nil)"),
			nodeTest("TestEachRestoreCreatesNewClusterAndEra"),
		},
		{
			"a recovered cluster keeps its cluster ID",
			one("node/backup/recovery.go", "	id := bootstrap.NewClusterID()\n", "	id := d.id.ClusterID\n	_ = bootstrap.NewClusterID\n"),
			nodeTest("TestRecoverWaitsForLeaseOfOldLord"),
		},
		{
			"the legion quorum is ignored",
			one(grantFile, "enough := g.best != \"\" && g.votes >= g.quorum", "enough := g.best != \"\""),
			legionTest("TestNoLordBelowQuorum"),
		},
		{
			"the legion quorum is ignored (cluster test)",
			one(grantFile, "enough := g.best != \"\" && g.votes >= g.quorum", "enough := g.best != \"\""),
			nodeTest("TestNoLordBelowLegionQuorum"),
		},
		{
			"an arbiter can become lord",
			one("legion/elect.go", "|| m.Valor <= 0 ||", "||"),
			legionTest("TestElectNeverPicksIneligibleMember"),
		},
		{
			"a node with equal valor preempts the lord",
			one(grantFile, "best.Valor > holder.Valor &&", "best.Valor >= holder.Valor &&"),
			legionTest("TestEqualValorNeverPreempts"),
		},
	}
}

// sealMutants returns the mutants of the authentication of announcements and release tickets.
func sealMutants() []mutant {
	return []mutant{
		{
			"announcements: the MAC is not checked",
			one(sealFile, "if !hmac.Equal(keys.sum(msg[:end]), msg[end:]) {", "if !hmac.Equal(keys.sum(msg[:end]), msg[end:]) && false {"),
			legionTest("TestOpenerRejectsReplayedAndTamperedMessages"),
		},
		{
			"announcements: the incarnation counter is ignored",
			one(sealFile, "if incarnation != peer.incarnation && incarnation>>32 <= peer.incarnation>>32 {", "if false {"),
			legionTest("TestOpenerRejectsReplayedAndTamperedMessages"),
		},
		{
			"announcements: the sequence number is ignored",
			one(sealFile, "if incarnation == peer.incarnation && seq <= peer.seq {", "if false {"),
			legionTest("TestOpenerRejectsReplayedAndTamperedMessages"),
		},
		{
			"announcements: a node with the wrong legion secret is a member",
			one(sealFile, "prk, err := hkdf.Extract(sha256.New, []byte(secret), []byte(saltSecret))", "prk, err := hkdf.Extract(sha256.New, []byte(secret[:0]), []byte(saltSecret))"),
			legionTest("TestNodeWithWrongSecretIsNotMember"),
		},
		{
			"R23: the MAC of a release ticket is not checked",
			one("legion/ticket.go", "if hmac.Equal(t.mac(key, body), mac) {", "if hmac.Equal(t.mac(key, body), mac) || true {"),
			legionTest("TestStaleAndForgedTicketsHaveNoEffect"),
		},
		{
			"R23: a release ticket is accepted while its incarnation is still connected",
			one(ticketFile, "if t.Connected != nil && t.Connected(ticket.Node, ticket.Incarnation) {", "if false {"),
			legionTest("TestStaleAndForgedTicketsHaveNoEffect"),
		},
		{
			"R32: a release ticket from the dead raft leader does not trigger an election",
			one(ticketFile, "wg.Go(func() { t.campaignIfLeaderDead(ctx, ticket) })", ""),
			legionTest("TestTicketTriggersElectionWhenLordWasLeader"),
		},
	}
}
