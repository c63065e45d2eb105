package main

// forgottenConnectionMutants each keep connections that a firewall has forgotten.
func forgottenConnectionMutants() []mutant {
	const file = "internal/cluster/link.go"
	return []mutant{
		{
			"single faults: a silent connection is not replaced before the keepalive closes it",
			one(file, "silent && !l.c.dialer.slow.contains(l.addr) {", "silent && false {"),
			suite{pkg: "./node", run: "TestSingleFaultSparesHealthyNodes", flags: "-run=SingleFault/./forget"},
		},
		{
			"single faults: raft keeps its forgotten connections",
			one(file, "l.c.conns.closeSilentStreams(l.id, detected)", "_ = detected"),
			suite{pkg: "./node", run: "TestFailoverAfterForgottenConnections"},
		},
	}
}
