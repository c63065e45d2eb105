package main

const officeFile = "internal/webdav/lock/leasemanager.go"

// ofTheLocks are rules of the locks that hold on every node.
func ofTheLocks() []mutant {
	return []mutant{
		{
			"locks: who writes looks on his own node",
			one("internal/webdav/lock/cluster.go", "	if c.localCheck && claim.writes() {", "	if claim.writes() {"),
			nodeTest("TestLockIsEnforcedOnAllNodesImmediately"),
		},
		{
			"locks: a new leader does not wait for those who do not answer",
			one(officeFile, "		case o.c.now()-o.startedAt >= revokeAfter:", "		default:"),
			nodeTest("TestWriteLeaseIsLostBeforeItIsReassigned"),
		},
		{
			"locks: a new leader does not ask who holds what",
			one(officeFile, "	o.recoverLeases()\n", ""),
			nodeTest("TestWriteLeaseSurvivesLeaderFailure"),
		},
		{
			"locks: what nobody gave back is given to others without a fence",
			one(officeFile, "len(expired) > 0 && o.advanceFence()", "len(expired) > 0"),
			nodeTest("TestDelayedLockIsFencedOff"),
		},
		{
			"locks: a lock is granted whatever the fence",
			one("cachefsm/davlock/table.go", "	case fence != t.fence:\n		return op.Refused\n	case len", "	case fence < 0:\n		return op.Refused\n	case len"),
			nodeTest("TestDelayedLockIsFencedOff"),
		},
		{
			"locks: they end by the clock of each node",
			one("cachefsm/davlock/table.go", "	t.logTime = max(t.logTime, at)", "	t.logTime = time.Duration(time.Now().UnixNano())"),
			suite{pkg: "./cachefsm/davlock", run: "TestTableMatchesReferenceModel", flags: "-rapid.nofailfile"},
		},
		{
			"locks: they are in no snapshot",
			one("cachefsm/multifsm.go", "		return second(w)", "		return second(io.Discard)"),
			cacheTest("TestCombinedStateMachineSnapshotsAreCompatible"),
		},
	}
}
