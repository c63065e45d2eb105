package main

// electionMutants returns the mutants of the rules that rank members by health and keep the lord stable.
func electionMutants() []mutant {
	const standingFile, preemptFile = "legion/standing.go", "legion/preempt.go"
	const maintenanceFSMFile, maintenanceFile = "cachefsm/lord/maintenance.go", "legion/maintenance.go"
	return []mutant{
		{
			"the same node wins a tie in every legion",
			one("legion/elect.go", `legion + "\x00" + id`, "id"),
			legionTest("TestTieBreakDependsOnLegionAndNode"),
		},
		{
			"a stuck lord keeps renewing its lease",
			one("legion/stuck.go", "l.executeActions(h.GiveUp(reason))", ""),
			nodeTest("TestLordWithHungLaunchIsReplacedAndIneligible"),
		},
		{
			"a stuck member is eligible",
			one("legion/required.go", " || m.Stuck", ""),
			legionTest("TestOwnStopOfStuckDaemonFailsOver"),
		},
		{
			"a launch is given up while its guardian could still run programs",
			one("legion/startqueue.go", "max(minLaunchTimeout, spec.Timing.Lease)", "minLaunchTimeout"),
			nodeTest("TestLaunchMayTakeAsLongAsTheLease"),
		},
		{
			"a launch that was given up runs the unlord hooks",
			one("daemons/start.go", "err = g.checkLaunchTime()", ""),
			daemonsTest("TestLaunchThatOutlastsItsLeaseRunsNothing"),
		},
		{
			"R42: a stopped legion is granted",
			one(leaseFSMFile, "if s.Maintenance.Stopped {", "if false {"),
			lordTest("TestMaintenanceCommands"),
		},
		{
			"R42: an offer survives a stop",
			one(maintenanceFSMFile, "case m.Stopped && s.Phase == Offered:", "case false:"),
			lordTest("TestMaintenanceCommands"),
		},
		{
			"R42: a delayed start undoes a stop",
			one(maintenanceFSMFile, "if m.Seq != s.Maintenance.Seq+1 {", "if false {"),
			lordTest("TestMaintenanceCommands"),
		},
		{
			"R42: stop returns while the lease is held",
			one(maintenanceFile, "case s.Phase == lord.Vacant && ", "case "),
			nodeTest("TestStopWaitsForLeaseAndCleanupOfPartitionedLord"),
		},
		{
			"R42: stop does not wait for a lord of the previous era",
			one(maintenanceFile, " && !timer.InEraWait(now, s, o.nextTiming())", ""),
			nodeTest("TestStoppedLegionSurvivesReloadRestartAndRestore"),
		},
		{
			"the lord of a paused legion is replaced",
			one(grantFile, "onlyStepDownMoves := s.Maintenance.Paused ||", "onlyStepDownMoves :="),
			nodeTest("TestPausedLegionMovesOnlyForStepDownDrainAndLostLease"),
		},
		{
			"every node announces its valor in uWSGI's election",
			one("legion/gate.go", "if !active && !next {", "if !active && !next && false {"),
			nodeTest("TestOnlyTheNextLeaseHolderAnnouncesItsValor"),
		},
		{
			"a node becomes lord while uWSGI claims to be lord",
			one("legion/uwsgigate/gate.go", " && !v.UWSGILord", ""),
			nodeTest("TestNoDaemonStartsWhileUWSGIClaimsToBeLord"),
		},
		{
			"a lord stays after it lost uWSGI's election",
			one("legion/gate.go", "case h.Phase() == lease.Lord && !r.gate.MayStay:", "case false:"),
			nodeTest("TestExternalLordIsShownAndReplaced"),
		},
		{
			"a lord whose daemons failed stays",
			one(grantFile, "case holder.HeldDown && holder.Health.Daemons == DaemonsFailed:", "case false:"),
			legionTest("TestClearLetsHeldDownNodePreempt"),
		},
		{
			"a member becomes lord although its required check has failed",
			one("legion/required.go", "case h.Phase() == lease.Accepting && verdict != Passed:", "case false:"),
			legionTest("TestOfferIsDeclinedWhenRequiredCheckFailsBeforeConfirmation"),
		},
		{
			"a lord without a successor ignores its required check",
			one("legion/required.go", "case verdict == Failed,", "case false,"),
			nodeTest("TestPauseDefersStepDownForRequiredCheck"),
		},
		{
			"a stale primary preempts the lord",
			one(grantFile, "|| holder.Health.HasRoleCheck", ""),
			nodeTest("TestStalePrimaryIsReportedAndDoesNotPreempt"),
		},
		{
			"a replica becomes lord",
			one("legion/health.go", "max(h.Required, h.Role)", "h.Required"),
			nodeTest("TestClusterWithReplicasIsHealthy"),
		},
		{
			"a check keeps passing while its probe is stuck",
			one("internal/health/monitor.go", "case now.After(s.running.deadline):", "case false:"),
			suite{pkg: "./internal/health", run: "TestOverdueProbeFailsCheckOfMachine"},
		},
		{
			"a lord whose legion-check fails stays",
			one(grantFile, "case holder.Health.CheckFailing:", "case false:"),
			legionTest("TestFailingCheckHandsOverOnlyToHealthyMember"),
		},
		{
			"a lord whose legion-check fails is not held down",
			one(standingFile, "(self.Health.CheckFailing || k.daemonsFail", "(k.daemonsFail"),
			legionTest("TestCheckThatFailsOnlyOnTheLordIsDamped"),
		},
		{
			"an unhealthy lord hands over to an unhealthy member",
			one(grantFile, "case !follows, !better:", "case !follows, !better && false:"),
			legionTest("TestDaemonFailingEverywhereLeavesNoVacancy"),
		},
		{
			"a member whose check has recovered does not replace a failing lord",
			one(grantFile, "(best.Fallback && holder.Health.CheckFailing)", "false"),
			legionTest("TestCheckThatFailsOnlyOnTheLordIsDamped"),
		},
		{
			"a check that fails on every lord never backs off",
			one(standingFile, " && h.Count <= maxFallbackHoldDowns", ""),
			legionTest("TestCheckThatFailsOnlyOnTheLordIsDamped"),
		},
		{
			"a check that fails on all members moves the lease",
			one(grantFile, ">= checkSettleTime", ">= 0"),
			legionTest("TestLordStaysIfCheckFailsOnAllMembersTogether"),
		},
		{
			"a cron job that has moved repeats its last run",
			one("internal/jobs/cron/runner.go", "until := state.Since().Add(1)", "until := state.Since()"),
			nodeTest("TestMovedCronJobDoesNotRepeatItsLastRun"),
		},
		{
			"a reload forgets the lord until the first view",
			one("legion/handoff.go", "if behind {", "if behind && false {"),
			legionTest("TestHolderIsKnownBeforeFirstViewAfterUpgrade"),
		},
		{
			"the record of a recovered check stays",
			one(standingFile, "h.CheckOnly && k.passing", "false && k.passing"),
			legionTest("TestStandbyForgetsOnlyHoldDownsForChecks"),
		},
		{
			"drain --wait interrupts a cron job",
			one("node/drain.go", "l.SetDrainWait(wait)", "l.SetDrainWait(0)"),
			nodeTest("TestDrainWaitsForCronJob"),
		},
		{
			"drain --wait interrupts a job that has just started",
			one(grantFile, "case holder.Draining && holder.FinishesJobs:", "case false:"),
			legionTest("TestHandoverOfWaitingDrainYieldsToNewJob"),
		},
		{
			"a held-down member cannot fill a vacancy",
			one("legion/elect.go", "|| m.Draining ||", "|| m.Draining || m.HeldDown ||"),
			legionTest("TestHeldDownNodeRanksLastAtVacancy"),
		},
		{
			"a member preempts the lord after its hold-down",
			one(grantFile, ", best.WasHeldDown:", ":"),
			legionTest("TestHeldDownNodeDoesNotPreemptButFillsVacancy"),
		},
		{
			"legion-failover = no is ignored",
			one("legion/run.go", "failover: !l.cfg.NoFailover", "failover: true"),
			legionTest("TestNoFailoverKeepsFailingLord"),
		},
		{
			"valor overrides a step-down in progress",
			one(grantFile, `case g.noPreempt, s.Preferred() != "",`, "case g.noPreempt,"),
			legionTest("TestStepDownHoldsUntilLordFails"),
		},
		{
			"the preempt delay runs without a quorum",
			one(grantFile, "if !quorate || !e.eligible(m)", "if !e.eligible(m)"),
			nodeTest("TestReturningControlLeaderWaitsForPreemptDelay"),
		},
		{
			"losses do not lengthen the preempt delay",
			one(preemptFile, "r.count++", "r.count = 1"),
			nodeTest("TestFlappingLinkCausesAtMostThreeLordChanges"),
		},
		{
			"a restart cancels a drain",
			one("node/drain.go", "n.draining.Store(true)", "n.draining.Store(false)"),
			nodeTest("TestDrainSurvivesRestartUntilCanceled"),
		},
	}
}
