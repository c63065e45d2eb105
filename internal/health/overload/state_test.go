package overload

import (
	"strings"
	"testing"

	"github.com/cohortd/cohort/cachefsm/op"
)

func TestStateProblemStartsAtHalfAndEndsBelowSevenSixteenths(t *testing.T) {
	for _, c := range []struct {
		state, limit   int64
		reported, want bool
	}{
		{state: 127, limit: 256},
		{state: 128, limit: 256, want: true},
		{state: 112, limit: 256, reported: true, want: true},
		{state: 111, limit: 256, reported: true},
		{state: 128, limit: 0},
	} {
		usage := op.MemoryUsage{{Kind: op.PartLimit, Name: "web", Bytes: c.state << 20}}
		if got := assessState(usage, c.limit<<20, c.reported); (got != nil) != c.want {
			t.Errorf("%+v: problem = %v", c, got)
		}
	}
}

func TestStateProblemNamesLargestPartsAndTheirSettings(t *testing.T) {
	got := assessState(op.MemoryUsage{
		{Kind: op.PartCache, Name: "small", Bytes: 1 << 20},
		{Kind: op.PartInternalCache, Name: "auth/replays", Bytes: 30 << 20},
		{Kind: op.PartLocks, Bytes: 10 << 20},
		{Kind: op.PartLimit, Name: "api", Bytes: 40 << 20},
		{Kind: op.PartLimit, Name: "web", Bytes: 50 << 20},
	}, 256<<20, false)

	const cause = "the state uses 131 MiB of the node's 256 MiB of memory; " +
		"largest: limit web (50 MiB), limit api (40 MiB), internal cache auth/replays (30 MiB), WebDAV locks (10 MiB)"
	const remedy = "lower max-keys= in limit, or release WebDAV locks, or give the node more memory and restart it"
	if got == nil || got.Cause != cause || got.Remedy != remedy {
		t.Errorf("problem = %+v, want cause %q and remedy %q", got, cause, remedy)
	}
}

func TestStateProblemHasRemedyForSessions(t *testing.T) {
	got := assessState(op.MemoryUsage{{Kind: op.PartSessions, Bytes: 130 << 20}}, 256<<20, false)
	if got == nil || !strings.Contains(got.Cause, "results for retries (130 MiB)") || !strings.Contains(got.Remedy, "replace busy nodes") {
		t.Errorf("problem = %+v, want one that names the results and their remedy", got)
	}
}
