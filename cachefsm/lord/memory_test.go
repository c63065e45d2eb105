package lord

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv/heaptest"
)

func TestMemoryUsageIsCloseToHeapGrowth(t *testing.T) {
	sm := New()
	nodeID := func(i int) string { return fmt.Sprintf("%036d", i) }
	for table, add := range map[string]func(name string){
		"legions": func(name string) {
			dead := map[string]uint64{}
			for i := range 20 {
				dead[nodeID(i)] = 1
			}
			sm.legions[name] = State{Legion: name, Holder: nodeID(0), Dead: dead}
		},
		"locks": func(name string) {
			sm.locks[name] = Lock{State: State{Legion: name, Holder: nodeID(0)}, Waiters: []Waiter{{Node: nodeID(1)}, {Node: nodeID(2)}}}
		},
		"lock exits": func(name string) { sm.lockExits[name] = LockExit{Node: nodeID(0)} },
		"cron runs": func(name string) {
			var j Job
			for range MaxRuns {
				j.Runs = append(j.Runs, Run{Output: strings.Repeat("x", maxOutput)})
			}
			sm.jobs[jobKey{"web", name}] = j
		},
	} {
		heaptest.CheckEstimate(t, table, func() int64 { return sm.MemoryUsage().Total() }, func() {
			for i := range 700 {
				add(fmt.Sprint("name", i))
			}
		})
	}
}
