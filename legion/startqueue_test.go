package legion

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
)

// slowStarter starts workloads whose daemons never finish starting.
type slowStarter struct {
	lease.Workload
	specs []lease.WorkloadSpec
}

func (s *slowStarter) Start(c lease.WorkloadSpec) (lease.Workload, error) {
	s.specs = append(s.specs, c)
	return s, nil
}

func (s *slowStarter) AwaitStarted(ctx context.Context) { <-ctx.Done() }

func TestStartQueueDelaysStartsButNotStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		starter := &slowStarter{}
		l := &Legion{deps: Deps{Clock: clock.System{}, Starter: starter, StartQueue: NewStartQueue(1)}}
		defer l.run.wg.Wait()
		begin := time.Now()

		start := func(ctx context.Context, epoch uint64, wantStarts int, wantAt time.Duration) {
			t.Helper()
			_, err := l.newWorkload(ctx, lease.WorkloadSpec{Epoch: epoch})
			if err != nil || len(starter.specs) != wantStarts || time.Since(begin) != wantAt {
				t.Fatalf("epoch %d: %v, %d starts at %v; want %d at %v", epoch, err, len(starter.specs), time.Since(begin), wantStarts, wantAt)
			}
		}

		renewed := clock.Reading{Boot: 7}
		l.lease.Store(&lease.Snapshot{Epoch: 3, Start: renewed})

		start(t.Context(), 1, 1, 0)
		stopped, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		start(stopped, 2, 1, time.Millisecond)
		start(t.Context(), 3, 2, maxStartTime)
		if starter.specs[0].Since == renewed || starter.specs[1].Since != renewed {
			t.Errorf("specs %+v, want the latest renewal for its own epoch only", starter.specs)
		}
	})
}
