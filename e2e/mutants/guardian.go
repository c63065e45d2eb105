package main

const (
	controlFile  = "daemons/internal/guardian/control.go"
	phasesFile   = "daemons/internal/guardian/phases.go"
	deadlineFile = "daemons/deadline/deadline.go"
)

func daemonsTest(run string) suite {
	return suite{pkg: "./daemons", run: run, flags: "-tags=integration"}
}

func guardianTest(run string) suite {
	return suite{pkg: "./daemons/internal/guardian", run: run, flags: "-tags=integration"}
}

// guardianMutants returns the mutants of the guardian, the watchdog process that kills a lord's daemons.
func guardianMutants() []mutant {
	return []mutant{
		{
			"R12: a legion job runs under its own guardian instead of the lord's",
			one("daemons/job.go", "	if j.Legion != \"\" {\n		return r.runAsLord(ctx, j)\n", "	if false {\n		return r.runAsLord(ctx, j)\n"),
			daemonsTest("TestTicketIsSentAfterLastJobExits"),
		},
		{
			"R22: cohort lock misses an untagged orphan of its killed guardian",
			one("daemons/start.go", `g.tree.OnlyChild = program.Path != ""`, "g.tree.OnlyChild = false"),
			e2eTest("failover", "TestLockKillsDescendantsBeforeNextHolder"),
		},
		{
			"cohort lock reports success for a command that the loss of the lock cut short",
			one("daemons/internal/guardian/program.go", "r.Shutdown = g.reason", ""),
			e2eTest("failover", "TestLockKillsDescendantsBeforeNextHolder"),
		},
		{
			"stop-post kills a running guardian",
			one("daemons/service.go", "(name == guardian.ProcessName || name", "(name"),
			daemonsTest("TestEndProcessesWaitsOnlyForRunningGuardians"),
		},
		{
			"stop-post spares orphans while a guardian runs",
			one("daemons/service.go", "case waiting && p.PPID != reaper:", "case waiting:"),
			daemonsTest("TestEndProcessesWaitsOnlyForRunningGuardians"),
		},
		{
			"R13: the node does not kill a paused guardian",
			one("daemons/monitor.go", "kill = left <= 0", "kill = false"),
			daemonsTest("TestNodeKillsPausedGuardian"),
		},
		{
			"R17: the release ticket is sent when the first daemon exits",
			one(phasesFile, "	case gone:\n		g.onAllReaped(now)\n", "	case gone || g.eof && len(g.daemons) > 1 && g.daemons[0].pid == 0:\n		g.onAllReaped(now)\n"),
			daemonsTest("TestTicketIsSentAfterLastDaemonExits"),
		},
		{
			"R18: a deadline from another epoch is accepted",
			one(controlFile, "if m.Epoch != g.assignment.Spec.Epoch || ended", "if ended"),
			guardianTest("TestExtendIgnoresRenewalOfOtherEpoch"),
		},
		{
			"R18: an older deadline is accepted",
			one(deadlineFile, "newer := since.Boot >= d.Since.Boot && since.Raw >= d.Since.Raw && since != d.Since", "newer := since != d.Since"),
			suite{pkg: "./daemons/deadline", run: "TestExtendAcceptsOnlyNewerRenewals"},
		},
		{
			"R18: processes start regardless of the remaining lease time",
			one(deadlineFile, "return d.Forever || d.Remaining(now) >= d.Timing.Soft+StartMargin", "return true"),
			daemonsTest("TestNothingStartsWhenLeaseIsTooShort"),
		},
		{
			"R18: the exec helper does not check the deadline before exec",
			one("daemons/internal/guardian/exechelper.go", "return p.maxAge >= 0 && now.MaxSince(p.since) > p.maxAge", "return false"),
			guardianTest("TestExecHelperChecksDeadlineBeforeExec"),
		},
		{
			"R19: renewals after the soft deadline postpone the kill",
			[]edit{
				{controlFile, "ended := g.phase >= phaseStopping && g.reason != deadline.Stop", "ended := false"},
				{phasesFile, "	case now.Boot >= g.killAt || g.deadline.MustKill(now):\n", "	case g.deadline.MustKill(now):\n"},
				{"daemons/internal/guardian/stop.go", "return min(s.killAt, g.killAt)", "return s.killAt"},
			},
			daemonsTest("TestSoftDeadlineIsFinal"),
		},
		{
			"R19: the guardian ignores the lease deadline",
			one(phasesFile, "	if g.deadline.SoftExpired(now) || g.enforcer.fired.Load() {\n		g.noTicket", "	if false {\n		g.noTicket"),
			daemonsTest("TestSoftDeadlineIsFinal"),
		},
		{
			"R21: the guardian ignores EOF on its control pipe",
			one(phasesFile, "if g.eof && g.reason != deadline.NodeDied && g.reason != deadline.Expired {", "if false {"),
			daemonsTest("TestDaemonsExitWhenNodeIsKilled"),
		},
		{
			"R24: the release ticket is sent after the deadline",
			one(phasesFile, "		g.noTicket = g.noTicket || !g.eof\n", ""),
			daemonsTest("TestTicketIsWithheldUnlessNodeDiedAndCleanupSucceeded"),
		},
		{
			"R24: the release ticket is sent although the unlord hooks failed",
			one(controlFile, "if g.result.Undone && len(spec.Ticket) > 0 && !g.noTicket {", "if len(spec.Ticket) > 0 && !g.noTicket {"),
			daemonsTest("TestTicketIsWithheldUnlessNodeDiedAndCleanupSucceeded"),
		},
		{
			"R25: the release ticket is not retried",
			one("daemons/internal/guardian/ticket.go", "				case <-time.After(ticketRetryInterval):\n", "				case <-time.After(ticketRetryInterval):\n					return\n"),
			guardianTest("TestBroadcastTicket"),
		},
		{
			"R30: the startup sweep does not kill leftover processes",
			one("daemons/sweep.go", "	if file.KernelBootID == kernelBootID() {\n", "	if false {\n"),
			daemonsTest("TestSweepKillsPausedGuardian"),
		},
		{
			"the guardian exits while an adopted daemon is running",
			one(phasesFile, "g.childless && g.signalExternal(0) == 0", "g.childless"),
			daemonsTest("TestAdoptedDaemonIsStoppedWithItsWorkers"),
		},
		{
			"a process that reuses the PID in a stale pidfile is adopted",
			one("daemons/internal/proc/identify.go", "p.started().Before(written.Add(timestampTolerance)) && ", ""),
			daemonsTest("TestReusedPIDIsNeverAdopted"),
		},
		{
			"R30: the startup sweep does not run pending unlord hooks",
			one("daemons/sweep.go", "	if len(file.UnlordHooks) > 0 {\n", "	if false {\n"),
			daemonsTest("TestSweepCleansUpAfterNodeAndGuardianAreKilled"),
		},
		{
			"R35: the cleanup time delays the kernel timer while daemons are running",
			one(controlFile, "	if g.onlyUnlordLeft {\n		return", "	if true {\n		return"),
			daemonsTest("TestCleanupTimeDoesNotDelayKillTimerOfDaemons"),
		},
		{
			"R13: the node spares daemons during the cleanup time",
			one("daemons/monitor.go", "len(g.unlord) > 0 && !g.spec.Forever", "!g.spec.Forever"),
			daemonsTest("TestKillSparesUnlordHooksButNotDaemonsDuringCleanupTime"),
		},
		{
			"R16: a failed unlord hook runs again at the next start",
			one("daemons/sweep.go", "len(failure) > 0 && !e.Undone", "len(failure) < 0"),
			daemonsTest("TestFailedUnlordHookIsRetriedUntilCleanupTimeEnds"),
		},
		{
			"R35: no kernel timer kills a paused guardian",
			one("daemons/internal/guardian/killtimer.go", "return t.set(max(d, time.Millisecond))", "return t.set(0)"),
			daemonsTest("TestKillTimerFiresWhenNodeAndGuardianArePaused"),
		},
		{
			"R19: the event loop waits for the lock of a daemon's output pipe",
			one("daemons/internal/guardian/output.go", "		g.takeChunk(pipe)\n	}\n	g.pipes", "		g.takeChunk(pipe)\n		offMainThread(func() { unix.IoctlGetInt(pipe.fd, unix.TIOCINQ) })\n	}\n	g.pipes"),
			daemonsTest("TestLockedOutputPipeLosesNoLine"),
		},
		{
			"R19: a blocked event loop delays the kill",
			one(controlFile, "	g.enforcer.arm(left, g.cgroup)\n", ""),
			daemonsTest("TestBlockedPidfileDoesNotDelayKill/node_paused/FIFO"),
		},
		{
			"R35: the guardian's exit closes a program's files before the parent-death signal",
			one("daemons/internal/guardian/program.go", "		g.releaseStandardFiles()\n", ""),
			daemonsTest("TestStandardErrorOnHungVolumeDoesNotDelayParentDeathSignal"),
		},
	}
}

// jobUserMutants break the rules that let a node kill the jobs of other users.
func jobUserMutants() []mutant {
	return []mutant{
		{
			"job user: the state file omits it",
			one("daemons/users.go", "file.Users = users", ""),
			e2eTest("failover", "TestCronJobOfOtherUserIsAlwaysStopped/node_and_guardian_killed"),
		},
		{
			"job user: the node forgets it",
			one("daemons/users.go", "g.users = users", ""),
			e2eTest("failover", "TestCronJobOfOtherUserIsAlwaysStopped/guardian_killed_after_an_upgrade"),
		},
		{
			"program user: the node starts without CAP_KILL",
			one("internal/sys/capability/user.go", " | bit(unix.CAP_KILL)", ""),
			e2eTest("failover", "TestProgramOfOtherUserNeedsCapKill"),
		},
	}
}
