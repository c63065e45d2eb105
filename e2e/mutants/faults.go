package main

// randomSchedule runs one workload of the whole-node random test.
func randomSchedule(workload string) suite {
	return suite{pkg: "./node", run: "TestAllFeaturesUnderRandomFaults", flags: "-seeds=16 -workload=" + workload}
}

// powerCutMutants each omit an fsync.
func powerCutMutants() []mutant {
	const dir = "cachefsm/internal/store/"
	powerCut := func(moment string) suite {
		return e2eTest("failover", "TestPowerCutLosesNothing/"+moment)
	}
	return []mutant{
		{
			"power cuts: the log is not synced",
			one(dir+"open.go", "Options{Path: path, ", `Options{Path: path, NoSync: strings.HasSuffix(path, "log.db"), `),
			powerCut("under_load"),
		},
		{
			"power cuts: the checksum of a snapshot's members is not synced",
			one(dir+"checkedsnapshots.go", "if err := atomicfile.Write(filepath.Join(partial, snapshotChecksumFile), membersChecksum(c, at));",
				"_ = atomicfile.Write\nif err := os.WriteFile(filepath.Join(partial, snapshotChecksumFile), membersChecksum(c, at), 0o600);"),
			powerCut("during_compaction"),
		},
	}
}
