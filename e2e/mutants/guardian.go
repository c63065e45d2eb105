package main

const (
	controlFile  = "daemons/control.go"
	phasesFile   = "daemons/phases.go"
	deadlineFile = "daemons/deadline/deadline.go"
)

func daemonsTest(run string) suite {
	return suite{pkg: "./daemons", run: run, flags: "-tags=integration"}
}

// ofTheGuardian are rules of the process that ends what a lord ran.
func ofTheGuardian() []mutant {
	return []mutant{
		{
			"R12: a lord's command that runs once has a guardian of its own",
			one("daemons/job.go", "	if j.Legion != \"\" {\n		return r.asLord(ctx, j)\n", "	if false {\n		return r.asLord(ctx, j)\n"),
			daemonsTest("TestTicketAfterTheLastJob"),
		},
		{
			"R13: main does not kill a guardian that is stopped",
			one("daemons/attend.go", "kill = left <= 0", "kill = false"),
			daemonsTest("TestTheNodeKillsAStoppedGuardian"),
		},
		{
			"R17: the first daemon's end sends the ticket",
			one(phasesFile, "	case g.childless:\n		g.afterLast(now)\n", "	case g.childless || g.eof && len(g.keepers) > 1 && g.keepers[0].pid == 0:\n		g.afterLast(now)\n"),
			daemonsTest("TestTicketAfterTheLastDaemon"),
		},
		{
			"R18: a deadline of another epoch counts",
			one(controlFile, "if m.epoch != g.order.charge.Epoch || ended", "if ended"),
			daemonsTest("TestDeadlineOfAnotherEpoch"),
		},
		{
			"R18: an older deadline counts",
			one(deadlineFile, "newer := since.Boot >= d.Since.Boot && since.Raw >= d.Since.Raw && since != d.Since", "newer := since != d.Since"),
			suite{pkg: "./daemons/deadline", run: "TestExtend"},
		},
		{
			"R18: programs are started however little time is left",
			one(deadlineFile, "return d.Forever || d.Left(now) >= d.Timing.Soft+StartMargin", "return true"),
			daemonsTest("TestTooLateToStart"),
		},
		{
			"R18: the child does not look at the clock before it becomes the program",
			one("daemons/stage.go", "return p.limit >= 0 && now.Longest(p.since) > p.limit", "return false"),
			daemonsTest("TestStageLooksAtTheClock"),
		},
		{
			"R19: renewals after the soft deadline postpone the kill",
			[]edit{
				{controlFile, "ended := g.phase >= phaseEnding && g.reason != deadline.Stop", "ended := false"},
				{phasesFile, "	case now.Boot >= g.killAt || g.deadline.MustKill(now):\n", "	case g.deadline.MustKill(now):\n"},
				{phasesFile, "		k.killAt = min(k.killAt, g.killAt)\n", ""},
			},
			daemonsTest("TestSoftDeadlineIsFinal"),
		},
		{
			"R19: the guardian has no deadline",
			one(phasesFile, "	if g.deadline.Over(now) {\n		g.noTicket", "	if false {\n		g.noTicket"),
			daemonsTest("TestSoftDeadlineIsFinal"),
		},
		{
			"R21: the guardian ignores the end of its pipe",
			one(phasesFile, "if g.eof && g.reason != deadline.Orphan && g.reason != deadline.Passed {", "if false {"),
			daemonsTest("TestNodeKilled"),
		},
		{
			"R24: the ticket is sent although the deadline has passed",
			one(phasesFile, "		g.noTicket = g.noTicket || !g.eof\n", ""),
			daemonsTest("TestNoTicket"),
		},
		{
			"R24: the ticket is sent although the hooks are not undone",
			one(controlFile, "if g.outcome.Undone && len(c.Ticket) > 0 && !g.noTicket {", "if len(c.Ticket) > 0 && !g.noTicket {"),
			daemonsTest("TestNoTicket"),
		},
		{
			"R25: a ticket is sent once",
			one("daemons/ticket.go", "				case <-time.After(ticketEvery):\n", "				case <-time.After(ticketEvery):\n					return\n"),
			daemonsTest("TestSpreadTicket"),
		},
		{
			"R30: a starting node does not sweep what lives",
			one("daemons/sweep.go", "	if n.Kernel == kernelBoot() {\n", "	if false {\n"),
			daemonsTest("TestSweepKillsStoppedGuardian"),
		},
		{
			"R30: a starting node does not undo what older boots did",
			one("daemons/sweep.go", "	if len(n.UnlordHooks) > 0 {\n", "	if false {\n"),
			daemonsTest("TestSweepAfterBothKilled"),
		},
		{
			"R35: no kernel timer kills a stopped guardian",
			one("daemons/fuse.go", "return f.set(max(d, time.Millisecond))", "return f.set(0)"),
			daemonsTest("TestBothStopped"),
		},
	}
}
