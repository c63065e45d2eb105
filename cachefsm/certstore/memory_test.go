package certstore

import (
	"fmt"
	"testing"

	"github.com/cohortd/cohort/internal/testenv/heaptest"
)

func TestMemoryUsageIsCloseToHeapGrowth(t *testing.T) {
	s := New()
	heaptest.CheckEstimate(t, "certificates", func() int64 { return s.MemoryUsage().Total() }, func() {
		for i := range 1000 {
			s.Apply(1, 0, Put(fmt.Sprint("certificates/", i), make([]byte, 3000)))
		}
	})
}
