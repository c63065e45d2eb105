package main

// apiClientMutants returns the mutants that make the API client count a request twice.
func apiClientMutants() []mutant {
	const file = "api/client.go"
	test := suite{pkg: "./api", run: "TestCheckMovesToNextNodeOnlyIfNotCounted"}
	return []mutant{
		{
			"the API client repeats a check that may have been counted",
			one(file, "sent && err.Kind != NotReady && !r.idempotent", "sent && false"),
			test,
		},
		{
			"the API client treats a check that timed out as not sent",
			one(file, "return !notSent,", "return !notSent && ctx.Err() == nil,"),
			test,
		},
		{
			"the API client repeats a write whose body it has sent on a stale connection",
			one("api/connpool.go", "body.abandon(), err", "body.abandon(), notSentError{err}"),
			suite{pkg: "./api", run: "TestCheckIsNotRepeatedAfterReusedConnectionFails"},
		},
	}
}
