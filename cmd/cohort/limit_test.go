package main

import (
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
)

func TestStatusReportsLimitProblems(t *testing.T) {
	var out strings.Builder
	printStatus(&out, api.Status{Limits: []api.Limit{
		{Name: "healthy"},
		{Name: "api", Unavailable: "local", Fallback: true, Differs: []string{"n2", "n3"}, Evictions: 7, MaxKeys: 1000},
		{Name: "plan", Unavailable: "closed", Fallback: true, Error: "the replica has diverged"},
	}})
	const want = `
limit api: applying unavailable=local: this node has no quorum
limit api: defined differently on n2, n3
limit api: 7 keys evicted from a full table; raise max-keys (now 1000)
limit plan: applying unavailable=closed: the replica has diverged
`
	if got := out.String(); !strings.HasSuffix(got, want) || strings.Contains(got, "limit healthy") {
		t.Errorf("status is\n%s\nwant it to end with%s", got, want)
	}
}
