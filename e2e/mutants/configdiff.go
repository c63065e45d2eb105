package main

// configDiffMutants returns the mutants of the comparison of configurations.
func configDiffMutants() []mutant {
	return []mutant{{
		"option values are hashed without a key",
		one("internal/health/configdiff/compare.go", "[]byte(key)", "nil"),
		suite{pkg: "./internal/health/configdiff", run: "TestSummaryOfValueDependsOnKey"},
	}}
}
