package store

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

// StallThreshold is how long a disk write may take before the leader should be replaced. It is well below the time that
// a lord has left when its lease is not renewed.
const StallThreshold = 2 * time.Second

const probeInterval = 3 * time.Second

// Signals describes the disk that holds a group's log.
type Signals struct {
	SyncLatency time.Duration // typical duration of the last synced writes
	SyncAge     time.Duration // age of the write in progress; 0 if there is none
	Stalled     bool          // the write in progress has taken so long that the disk counts as hung
}

// Signals returns the current state of the disk. It does not block or allocate.
func (st *Store) Signals() Signals {
	_, median, _ := st.latency.summary()
	return Signals{SyncLatency: cmp.Or(time.Duration(st.probeLatency.Load()), median), SyncAge: st.syncAge(), Stalled: st.IsStalled()}
}

// BaselineLatency returns the shortest of the last four writes, so that one stalled write does not affect it. It is 0
// until there have been four.
func (st *Store) BaselineLatency() time.Duration {
	shortest, _, _ := st.latency.summary()
	return shortest
}

// IsStalled reports whether the write in progress has taken so long that the disk counts as hung. The threshold grows
// with the recent write latency, because a disk that is always slow is better than none.
func (st *Store) IsStalled() bool { return st.UntilStalled(StallThreshold) < 0 }

// UntilStalled returns the shortest time until a write has taken longer than both threshold and four times the baseline
// latency. It is negative if the write in progress has.
func (st *Store) UntilStalled(threshold time.Duration) time.Duration {
	return max(threshold, 4*st.BaselineLatency()) - st.syncAge()
}

// syncAge returns the age of the oldest write or probe in progress, or 0.
func (st *Store) syncAge() (age time.Duration) {
	for _, start := range [...]int64{st.writeStart.Load(), st.probeStart.Load()} {
		if start != 0 {
			age = max(age, time.Since(st.opened)-time.Duration(start))
		}
	}
	return age
}

// RunProbe syncs a small file whenever raft has written nothing for probeInterval, until ctx is done. A hung disk would
// otherwise go unnoticed in an idle group.
func (st *Store) RunProbe(ctx context.Context) {
	tick := time.NewTicker(probeInterval)
	defer tick.Stop()
	for _, _, writes := st.latency.summary(); ; {
		var done chan struct{}
		select {
		case done = <-st.probeNow:
		case <-tick.C:
			if _, _, now := st.latency.summary(); now != writes {
				writes = now
				continue
			}
		case <-ctx.Done():
			return
		}

		start := max(time.Since(st.opened), 1)
		st.probeStart.Store(int64(start))
		err := st.syncProbeFile()
		st.probeStart.Store(0)

		st.probeLatency.Store(int64(time.Since(st.opened) - start))
		if err != nil { // the file holds no state; a failed raft write stops the group
			st.o.Log.Debug("disk probe failed", "err", err)
		}

		if done != nil {
			close(done)
		}
	}
}

// ErrStalled means that a write to the local disk hangs.
var ErrStalled = errors.New("the disk is stalled")

// Check probes the disk now, and returns ErrStalled if the probe or another write hangs. Unlike Signals, it detects
// a stall that has only just begun. It does not probe unless RunProbe is running.
func (st *Store) Check(ctx context.Context) error {
	tick := time.NewTicker(StallThreshold / 10)
	defer tick.Stop()
	request := st.probeNow
	done := make(chan struct{})
	for !st.IsStalled() {
		select {
		case request <- done:
			request = nil
		case <-done:
			return nil
		case <-tick.C:
			if request != nil && st.syncAge() == 0 {
				return nil // RunProbe has not started or has returned
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return ErrStalled
}

func (st *Store) syncProbeFile() error {
	if err := st.o.BeforeWrite(); err != nil {
		return err
	}
	if st.o.Dir == "" {
		return nil
	}
	f, err := os.OpenFile(filepath.Join(st.o.Dir, "probe"), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write([]byte{'\n'})
	return errors.Join(err, f.Sync(), f.Close())
}

// recentWriteLatency records the durations of the last four disk writes.
type recentWriteLatency struct {
	mu   sync.Mutex
	last [4]time.Duration
	next int
}

func (l *recentWriteLatency) record(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last[l.next%len(l.last)] = d
	l.next++
}

// summary returns the shortest duration, which is 0 until there are four, the lower median, and the number of writes.
func (l *recentWriteLatency) summary() (shortest, median time.Duration, writes int) {
	l.mu.Lock()
	all := l.last
	writes = l.next
	l.mu.Unlock()
	n := min(writes, len(all))
	slices.Sort(all[:n])
	return slices.Min(all[:]), all[max(n-1, 0)/2], writes
}
