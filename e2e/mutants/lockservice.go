package main

const (
	lockFSMFile    = "cachefsm/lord/locks.go"
	lockRoutesFile = "legion/lock/routes.go"
)

// lockServiceMutants returns the mutants of the node's side of `cohort lock`.
func lockServiceMutants() []mutant {
	simulated := func(name string) suite {
		return suite{pkg: "./legion", run: "TestSimulation/" + name, flags: "-sim.seeds=600"}
	}
	return []mutant{
		{
			"R44: the granter expires a long lease after the default wait",
			one("legion/lock/granter.go", "key := proposalKey{lock: name}\n", "key := proposalKey{lock: name}\nl.Timing.Lease = g.timing.Lease\n"),
			simulated("long-leases"),
		},
		{
			"R44: a restore waits only for the default lease",
			one("legion/lock/granter.go", "table.EraIndex}, g.longest)", "table.EraIndex}, g.timing)"),
			simulated("old-backup"),
		},
		{
			"R43: a stop shortens a long lease",
			one("cachefsm/lord/lockruns.go", "l.Run.StopRequested = true\n", "l.Run.StopRequested = true\nl.Timing.Lease = Defaults().Lease\n"),
			simulated("stopped-holders"),
		},
		{
			"R43: a stop frees the lock before the holder has confirmed it",
			one("cachefsm/lord/lockruns.go", "if l.InHold() { // the client has", "if true { // the client has"),
			simulated("stopped-holders"),
		},
		{
			"R39: the node releases a lock when the connection of a renewal closes",
			one(lockRoutesFile, "	res, err := s.commitRenewal(r.Context(), cmd, req.Attempt)\n", "	res, err := s.commitRenewal(r.Context(), cmd, req.Attempt)\n"+
				"	if r.Context().Err() != nil {\n		_, _ = s.Group.Do(context.Background(), lord.ForLock(lord.Release(req.Name, req.Epoch, req.Client, lord.Dead)))\n	}\n"),
			nodeTest("TestClosedConnectionDoesNotReleaseLock"),
		},
		{
			"R39: a lock is released when the connection of its waiting holder closes",
			one(lockFSMFile, "c.Mode != WaiterReady && l.Phase == Offered &&", "c.Mode != WaiterReady &&"),
			nodeTest("TestClosedConnectionDoesNotReleaseLock"),
		},
		{
			"R39: a lock is released with the waiters of its lost node",
			one(lockFSMFile, "if l.Phase == Offered && l.Holder == node {", "if l.Holder == node {"),
			lordTest("TestLockQueue"),
		},
		{
			"R36: a lock is granted immediately after a restore",
			one("legion/lock/granter.go", "ok && !eraWait {", "ok || ok && eraWait {"),
			nodeTest("TestRestoreWaitsForLockThatBackupLacks"),
		},
		{
			"R36: a new era does not revoke locks",
			one(leaseFSMFile, "	sm.revokeLocks(index)\n", ""),
			lordTest("TestNewEraRevokesLocks"),
		},
		{
			"R37: each waiter of a lost node costs an offer",
			one(lockFSMFile, "w.Paused || w.Node == s.Holder", "w.Paused || w.Client == s.Incarnation"),
			nodeTest("TestWaitersOfLostNodeDoNotDelayLock"),
		},
		{
			"R37: an offer to a dead waiter makes a lock busy",
			one("legion/lock/queue.go", "l.Phase != lord.Vacant && l.Phase != lord.Offered:", "l.Phase != lord.Vacant:"),
			nodeTest("TestNonblockIsBusyOnlyWhileLockIsHeld"),
		},
		{
			"R41: a shutdown does not wait for lock holders",
			one("legion/lock/service.go", "s.stopping.Load() && !holders {", "s.stopping.Load() && (!holders || active) {"),
			nodeTest("TestPlannedStopOfNodeWaitsForLockHolder"),
		},
	}
}
