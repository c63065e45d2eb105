package history

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv/heaptest"
)

func TestMemoryUsageIsCloseToHeapGrowth(t *testing.T) {
	sm := &StateMachine{state: newState()}
	heaptest.CheckEstimate(t, "history", func() int64 { return sm.MemoryUsage().Total() }, func() {
		for i := range MaxMembers {
			m := Member{ID: fmt.Sprintf("%036d", i), Name: fmt.Sprint("node", i)}
			sm.members[m.ID] = m
			sm.lordships[fmt.Sprint("legion", i)] = lordship{holder: strings.Clone(m.ID)}
			for _, kind := range []Kind{LordChanged, NodeDown, LockLost} {
				sm.add(Event{Kind: kind, Node: m.Name, Detail: strings.Repeat("x", maxDetail)})
			}
		}
	})
}
