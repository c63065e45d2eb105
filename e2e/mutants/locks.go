package main

const leaseManagerFile = "internal/webdav/lock/leasemanager.go"

// davLockMutants returns the mutants of cluster-wide WebDAV locks.
func davLockMutants() []mutant {
	return []mutant{
		{
			"locks: a write checks only the local node's lock state",
			one("internal/webdav/lock/cluster.go", "	if c.localCheck && claim.writes() {", "	if claim.writes() {"),
			nodeTest("TestDAVLockIsEnforcedOnAllNodesImmediately"),
		},
		{
			"locks: a new leader does not wait for the write leases of unreachable nodes",
			one(leaseManagerFile, "		case m.c.now()-m.startedAt >= revokeAfter:", "		default:"),
			nodeTest("TestWriteLeaseIsLostBeforeItIsReassigned"),
		},
		{
			"locks: a new leader does not recover existing write leases",
			one(leaseManagerFile, "	m.recoverLeases()\n", ""),
			nodeTest("TestWriteLeaseSurvivesLeaderFailure"),
		},
		{
			"locks: an unreleased write lease is reassigned without a new fencing token",
			one(leaseManagerFile, "len(expired) > 0 && m.advanceFence()", "len(expired) > 0"),
			nodeTest("TestDelayedDAVLockIsFencedOff"),
		},
		{
			"locks: the fencing token is not checked",
			one("cachefsm/davlock/table.go", "	case fence != m.fence:\n		return op.Refused\n	case len", "	case fence < 0:\n		return op.Refused\n	case len"),
			nodeTest("TestDelayedDAVLockIsFencedOff"),
		},
		{
			"locks: expiry uses each node's local clock",
			one("cachefsm/davlock/table.go", "	m.logTime = max(m.logTime, at)", "	m.logTime = time.Duration(time.Now().UnixNano())"),
			suite{pkg: "./cachefsm/davlock", run: "TestTableMatchesReferenceModel", flags: "-rapid.nofailfile"},
		},
		{
			"locks: snapshots omit the locks",
			one("cachefsm/sections.go", "write(sectionWriter{w})", `write(map[bool]io.Writer{false: sectionWriter{w}, true: io.Discard}[ss[i].name == "locks"])`),
			cacheTest("TestTruncatedSnapshotChangesNoSection"),
		},
	}
}
