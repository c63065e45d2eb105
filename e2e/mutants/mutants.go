package main

import "slices"

// mutants returns all mutants, grouped by component.
func mutants() []mutant {
	return slices.Concat(
		ofTheTable(), ofTheHolder(), ofTheGranter(), ofSeals(), ofTheGuardian(), ofTheLog(), ofTheCluster(), ofTheDoors(), ofTheLogins(),
		ofTheGateway(), ofTheShares(), ofTheLocks(),
	)
}
