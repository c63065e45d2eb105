package statedigest

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/host/hosttest"
)

type fakeReplica struct {
	rollback          *cachefsm.Rollback
	nextIndex         uint64 // result of RequestDigest
	digests           []Digest
	voters, nonvoters []string
	stopped           bool
}

func (r *fakeReplica) Digests() []Digest             { return r.digests }
func (r *fakeReplica) Members() ([]string, []string) { return r.voters, r.nonvoters }
func (r *fakeReplica) RequireRebuild(string)         { r.stopped = true }

func (r *fakeReplica) RequestDigest(context.Context) (uint64, error) { return r.nextIndex, nil }
func (r *fakeReplica) UnresolvedRollback() *cachefsm.Rollback        { return r.rollback }
func (r *fakeReplica) ResolveRollback(*cachefsm.Rollback)            { r.rollback = nil }

func (r *fakeReplica) RecordRollback(rollback cachefsm.Rollback) bool {
	r.rollback = &rollback
	return true
}

// fakeCluster maps node IDs to checkers. A node that is missing is unreachable.
type fakeCluster map[string]*fakeNode

type fakeNode struct {
	*Checker
	peer *hosttest.Node
}

// newFakeCluster creates the nodes a, b, c and so on. Each spec has one letter for the digest at each index from 1, or
// "-" for a skipped index. It may end in "/VERSION", and starts with "+" for a nonvoter. A capital letter has format
// level 2.
func newFakeCluster(specs ...string) fakeCluster {
	all := fakeCluster{}
	var voters, nonvoters []string
	peers := hosttest.New(strings.Split("abcde"[:len(specs)], "")...)
	for i, spec := range specs {
		id, r := string(rune('a'+i)), &fakeReplica{}
		spec, nonvoter := strings.CutPrefix(spec, "+")
		if nonvoter {
			nonvoters = append(nonvoters, id)
		} else {
			voters = append(voters, id)
		}

		sums, version, _ := strings.Cut(spec, "/")
		for j, sum := range sums {
			level := uint8(1)
			if unicode.IsUpper(sum) {
				level = 2
			}
			if sum != '-' {
				r.digests = append(r.digests, Digest{uint64(j + 1), level, string(sum)})
			}
		}

		all[id] = &fakeNode{&Checker{Version: version, Replicas: map[string]Replica{"cache": r}}, peers[i]}
		all[id].Register(peers[i].Host)
		peers[i].Intercept = func(to string, deliver func()) {
			if all[to] != nil {
				deliver()
			}
		}
	}

	for id := range all {
		all.replica(id).voters, all.replica(id).nonvoters = voters, nonvoters
	}
	return all
}

func (f fakeCluster) replica(id string) *fakeReplica {
	return f[id].Replicas["cache"].(*fakeReplica)
}

// check runs one exchange on each node. It returns the nodes that stopped and those that any node reports.
func (f fakeCluster) check(ctx context.Context) (stopped, reported string) {
	for _, c := range f {
		c.check(ctx)
	}
	var stop, report []string

	for id, c := range f {
		if f.replica(id).stopped {
			stop = append(stop, id)
		}
		for _, d := range c.Differences() {
			report = append(report, d.Node)
		}
	}

	slices.Sort(stop)
	slices.Sort(report)
	return strings.Join(stop, ""), strings.Join(slices.Compact(report), "")
}

func TestCheckerStopsOnlyAnOutvotedReplica(t *testing.T) {
	for name, tt := range map[string]struct {
		nodes             []string
		stopped, reported string
	}{
		"equal":                         {[]string{"xy", "xy", "x"}, "", ""},
		"one of three differs":          {[]string{"xy", "xy", "xz"}, "c", "c"},
		"difference at an older index":  {[]string{"xy", "xy", "z"}, "c", "c"},
		"equal again":                   {[]string{"xy", "xy", "zy"}, "", ""},
		"all differ":                    {[]string{"x", "y", "z"}, "", "abc"},
		"two voters":                    {[]string{"x", "y"}, "", "ab"},
		"two against two":               {[]string{"x", "x", "y", "y"}, "", "abcd"},
		"two of five against one":       {[]string{"x", "x", "y", "", ""}, "", "abc"},
		"no common index":               {[]string{"x-", "x-", "-y"}, "", ""},
		"majority of different indexes": {[]string{"x-", "-x", "yy"}, "", "abc"},
		"majority of another version":   {[]string{"x/1", "x/1", "y/2"}, "", "c"},
		"majority of another level":     {[]string{"x", "x", "Y"}, "", ""},
		"majority of mixed levels":      {[]string{"x", "X", "Y"}, "", "bc"},
		"majority of mixed versions":    {[]string{"x/1", "x/2", "y/2"}, "", "c"},
		"nonvoter differs":              {[]string{"x", "x", "x", "+y"}, "d", "d"},
		"nonvoters have no vote":        {[]string{"x", "y", "+y", "+y"}, "", "abcd"},
	} {
		t.Run(name, func(t *testing.T) {
			stopped, reported := newFakeCluster(tt.nodes...).check(t.Context())
			if stopped != tt.stopped || reported != tt.reported {
				t.Errorf("stopped %q and reported %q, want %q and %q", stopped, reported, tt.stopped, tt.reported)
			}
		})
	}
}

func TestCheckerDoesNotCountUnreachableVoters(t *testing.T) {
	all := newFakeCluster("x", "x", "y")
	all["a"].check(t.Context())
	delete(all, "a")
	if stopped, reported := all.check(t.Context()); stopped != "" || !strings.Contains(reported, "c") {
		t.Errorf("stopped %q and reported %q, want only a report of c", stopped, reported)
	}
}

// The majority must have the digest for which a node stops, or it cannot report the cause.
func TestCheckerStopsOnlyForDigestThatItSent(t *testing.T) {
	all := newFakeCluster("x", "x", "")
	var once sync.Once
	all["c"].peer.Intercept = func(_ string, deliver func()) {
		once.Do(func() { all.replica("c").digests = []Digest{{1, 1, "y"}} })
		deliver()
	}
	for _, want := range []bool{false, true} {
		all["c"].check(t.Context())
		if stopped, reported := all.replica("c").stopped, len(all["a"].Differences()) > 0; stopped != want || reported != want {
			t.Errorf("stopped %t and reported %t, want %t", stopped, reported, want)
		}
	}
}

func TestDelayedReplyDoesNotReplaceLaterRequest(t *testing.T) {
	all := newFakeCluster("x", "x", "")
	all["a"].peer.Intercept = func(to string, deliver func()) {
		deliver()
		if to == "c" {
			all.replica("c").digests = []Digest{{1, 1, "y"}}
			all["c"].check(t.Context())
		}
	}
	all["a"].check(t.Context())
	if got := all["a"].Differences(); len(got) != 1 || got[0].Node != "c" {
		t.Errorf("differences = %+v, want one of c", got)
	}
}

func TestDifferenceClearsWhenTheNodeIsRemoved(t *testing.T) {
	all := newFakeCluster("x", "x", "y")
	all.check(t.Context())
	delete(all, "c")
	if _, reported := all.check(t.Context()); reported != "c" {
		t.Errorf("reported %q after c stopped, want c", reported)
	}
	all.replica("a").voters, all.replica("b").voters = []string{"a", "b"}, []string{"a", "b"}
	if _, reported := all.check(t.Context()); reported != "" || len(all["a"].peers) != 1 {
		t.Errorf("reported %q and kept %v after c was removed", reported, all["a"].peers)
	}
}

func TestReportEncodingIsStable(t *testing.T) {
	const want = `digests.exchange {"version":"v1","groups":{"cache":[{"index":2,"format_level":1,"sha256":"x"}]}}`
	encoded, _ := json.Marshal(newFakeCluster("-x/v1")["a"].localReport())
	if got := exchangeMethod.Name + " " + string(encoded); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func FuzzReport(f *testing.F) {
	f.Add([]byte(`{"groups":{"cache":[{"index":1,"format_level":1,"sha256":"x"},{"index":2,"format_level":1,"sha256":"z"}]}}`))
	f.Add([]byte(`{"groups":{"cache":[{"index":1,"format_level":1,"sha256":"z"},{"index":1,"format_level":1,"sha256":"z"}]}}`))
	f.Fuzz(func(t *testing.T, request []byte) {
		all := newFakeCluster("xy", "xy", "xy")
		var r report
		if json.Unmarshal(request, &r) != nil {
			return
		}

		if _, err := exchangeMethod.Call(t.Context(), all["b"].host, "a", r); err != nil {
			t.Error(err)
		}
		for _, d := range all["a"].Differences() {
			if d.Node == "a" && d.Outvoted {
				t.Errorf("one peer outvoted this node: %+v", d)
			}
		}
	})
}

// The digests that count are those from index 2.
func TestRollbackIsResolvedOnlyByMajorityOfNewDigests(t *testing.T) {
	for name, tt := range map[string]struct {
		specs    string
		resolved bool
		agreeing string
	}{
		"majority":              {"xx xx --", true, "[a b]"},
		"other version":         {"xx xx/2 --", true, "[a b]"},
		"only voter":            {"--", true, ""},
		"no majority":           {"xx xy --", false, "[a] [b]"},
		"only old digests":      {"x- x- x-", false, ""},
		"nonvoter agrees":       {"xx xy -- +xx", false, "[a] [b]"},
		"half of the voters":    {"xx xx -- --", false, "[a b]"},
		"other version differs": {"xx xy/2 xx", false, "[a c] [b]"},
		"other level":           {"xx xY xx", true, "[a c] [b]"},
		"voter still differs":   {"xx xy xx", false, "[a c] [b]"},
	} {
		t.Run(name, func(t *testing.T) {
			all := newFakeCluster(strings.Fields(tt.specs)...)
			a, replica := all["a"], all.replica("a")
			a.LeaseWait, replica.nextIndex = time.Hour, 2
			a.RecordRollback(cachefsm.Rollback{Name: "c"})
			a.check(t.Context())
			if resolved := replica.rollback == nil; resolved != tt.resolved || a.agreeing != tt.agreeing {
				t.Errorf("resolved %t with %q, want %t with %q", resolved, a.agreeing, tt.resolved, tt.agreeing)
			}
		})
	}
}

func TestOutvotedNodeStaysAfterRollbackWhileAnotherGroupNeedsIt(t *testing.T) {
	all := newFakeCluster("y", "x", "x")
	a, outvoted, other := all["a"], all.replica("a"), &fakeReplica{voters: []string{"a", "b", "gone"}}
	a.Replicas["other"] = other
	a.RecordRollback(cachefsm.Rollback{Name: "gone"})
	if a.check(t.Context()); outvoted.stopped {
		t.Fatal("the node stopped, although the other group has no quorum without it")
	}
	other.voters[2] = "c"
	if a.check(t.Context()); !outvoted.stopped {
		t.Error("the node did not stop")
	}
}
