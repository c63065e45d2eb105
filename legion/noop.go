package legion

import (
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// noopWorkload is the Workload of a legion without daemons or hooks. It is down as soon as it is stopped.
type noopWorkload struct {
	once sync.Once
	done chan struct{}
}

func newNoopWorkload() *noopWorkload { return &noopWorkload{done: make(chan struct{})} }

func (w *noopWorkload) finish() { w.once.Do(func() { close(w.done) }) }

func (w *noopWorkload) Extend(clock.Reading)           {}
func (w *noopWorkload) Stop(time.Duration)             { w.finish() }
func (w *noopWorkload) Abort()                         { w.finish() }
func (w *noopWorkload) Kill()                          { w.finish() }
func (w *noopWorkload) Ended() <-chan struct{}         { return w.done }
func (w *noopWorkload) Down() <-chan struct{}          { return w.done }
func (w *noopWorkload) Outcome() lease.WorkloadOutcome { return lease.WorkloadOutcome{Undone: true} }
