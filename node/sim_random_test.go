// Simulation harness: the flags, workload list and counters of the random fault schedules.

package node

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm"
)

var (
	seeds        = flag.Int("seeds", 4, "how many random schedules to run")
	seed         = flag.Uint64("seed", 0, "run only this schedule")
	onlyWorkload = flag.String("workload", "", "run only this workload in each schedule")
	soak         = flag.Duration("soak", 0, "run schedules with fresh seeds for this long")
)

// recoveryTime bounds each wait for progress once all faults are repaired.
const recoveryTime = time.Minute

// workload is the use of one feature during a schedule. Its constructor adds to the configuration.
type workload interface {
	// start starts the clients, once the cluster has formed.
	start()
	// check runs after the last fault, when the clients have stopped. It verifies their history, and that a new one is served.
	check()
}

type workloadKind struct {
	name string
	add  func(*faultSchedule) workload
}

var workloadKinds = []workloadKind{
	{"legions", addLegions},
	{"cron", addCron},
	{"cache", addCache},
	{"window", addWindow},
	{"allowances", addAllowances},
	{"paid", addRequestPlans},
	{"slots", addSlots},
	{"reservations", addReservations},
	{"quotas", addQuotas},
	{"locks", addLocks}, // last, because its check injects more faults
}

func raftGroups(n *Node) map[string]*cachefsm.Group {
	return map[string]*cachefsm.Group{"control": n.control, "cache": n.cache}
}

// checkers lists the checks that run only if a schedule produces their precondition or their input.
var checkers = []string{
	"digests of control", "digests of cache", "linearizability", "cron outcomes", "required check", "role check",
	"status without a legion", "status without a required lock", "lock-not-held during faults",
	"limit refunds", "limit window", "limit quota", "limit slots", "limit plans", "limit billed", "limit paid",
}

// checked records that a checker had something to check.
func (s *faultSchedule) checked(name string) {
	if !slices.Contains(checkers, name) {
		s.t.Errorf("add %q to checkers", name)
	}
	s.total.add("checker: " + name)
}

// occurrences counts the workloads, faults, checks and events of all schedules. It is safe for concurrent use.
type occurrences struct {
	mu     sync.Mutex
	counts map[string]int
}

func (o *occurrences) add(name string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.counts == nil {
		o.counts = map[string]int{}
	}
	o.counts[name]++
}

// report logs the counts, including those of the workloads, faults, checks and logged events that never occurred.
func (o *occurrences) report(t *testing.T) {
	names := slices.AppendSeq(slices.Collect(maps.Keys(o.counts)), maps.Values(loggedEvents))
	for _, k := range workloadKinds {
		names = append(names, "workload: "+k.name)
	}
	for _, k := range faultKinds {
		names = append(names, "fault: "+k.name)
	}
	names = append(names, "fault: "+wrongClock)

	for _, name := range checkers {
		names = append(names, "checker: "+name)
	}
	slices.Sort(names)

	var table strings.Builder
	for _, name := range slices.Compact(names) {
		fmt.Fprintf(&table, "\n%8d  %s", o.counts[name], name)
		if o.counts[name] == 0 && *soak >= 10*time.Minute && *onlyWorkload == "" {
			t.Errorf("%s never occurred", name)
		}
	}

	if *soak > 0 {
		fmt.Println(&table) // also without -v, which lists every seed
	} else if !t.Failed() {
		t.Log(&table)
	}
}

// loggedEvents maps log messages to the events that they show.
var loggedEvents = map[string]string{
	"raft: Installed remote snapshot": "event: snapshot installed",
	"raft: snapshot complete up to":   "event: snapshot taken",
	"trimmed raft log":                "event: log trimmed",
	"raft: election won":              "event: raft leader elected",
	"raft: clearing log suffix":       "event: conflicting entries deleted",
}

func between(rng *rand.Rand, lower, upper time.Duration) time.Duration {
	return lower + time.Duration(rng.Int64N(int64(upper-lower)))
}

func oneOf[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

// fork returns an independent source, so that the number of values drawn from it does not affect later choices.
func fork(rng *rand.Rand) *rand.Rand { return rand.New(rand.NewPCG(rng.Uint64(), 0)) }
