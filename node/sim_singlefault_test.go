//go:build simulation

// Simulation harness: the flag of the single-fault tests.

package node

import "flag"

var singleFaultSeeds = flag.Int("fault.seeds", 1, "runs of each case of TestSingleFaultSparesHealthyNodes")
