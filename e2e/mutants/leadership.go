package main

// leadershipMutants each leave a raft leader on a sick node, or move it when that does harm.
func leadershipMutants() []mutant {
	const choose = "node/internal/leadership/choose.go"
	faultOfLeader := func(fault, seeds string) suite {
		return suite{pkg: "./node", run: "TestSingleFaultSparesHealthyNodes/voters=3,control=n1,cache=n1/" + fault, flags: "-fault.seeds=" + seeds}
	}
	return []mutant{
		{"leadership: it stays behind a broken link", one(choose, "return reasonReach", `return ""`), faultOfLeader("cut-n1-n2", "1")},
		{"leadership: it stays on a slow disk", one(choose, "return reasonDisk", `return ""`), faultOfLeader("slow-disk-n1", "1")},
		{
			"leadership: it leaves a stalled disk after 2 s",
			one("node/wiring.go", "o.LeaveStalledDisk = true", ""),
			faultOfLeader("short-stall-n1", "30"),
		},
		{
			"leadership: it moves although all disks stall",
			one("cachefsm/internal/probe/disk.go", "len(working) == 0 || ", ""),
			nodeTest("TestControlLeaderStepsDownEarlyOnlyIfOtherDisksWork"),
		},
		{
			"leadership: it moves after all disks have stalled for 2 s",
			one("cachefsm/transport.go", "if o.LeaveStalledDisk {", "if false {"),
			nodeTest("TestStallOfAllDisksCausesNoControlElection"),
		},
	}
}
