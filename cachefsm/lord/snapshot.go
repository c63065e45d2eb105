package lord

import (
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/cohortd/cohort/cachefsm/op"
)

// The encoding of a snapshot, in which legions, jobs and locks are sorted by name:
//
//	snapshot = version maxEpoch era eraIndex count { state } count { job } lockEra count { lock } count { name exit }
//	job      = legion name floor since switched disabled failure index schedule count { run }
//	lock     = state lockRun count { node client stopGrace lease mode }

// maxSnapshot limits the bytes that Restore reads. It is far above the size of maxLegions legions with full lists of
// nodes.
const maxSnapshot = 512 << 20

// Snapshot captures the current state and returns a function that writes it. The encoding is deterministic: equal
// states produce equal bytes on every node.
func (t *StateMachine) Snapshot() func(io.Writer) error {
	t.mu.RLock()
	snap := &StateMachine{legions: maps.Clone(t.legions), jobs: maps.Clone(t.jobs), maxEpoch: t.maxEpoch, era: t.era, eraIndex: t.eraIndex}
	snap.locks = maps.Clone(t.locks)
	snap.lockExits = maps.Clone(t.lockExits)
	snap.lockEra = t.lockEra
	t.mu.RUnlock()
	return func(w io.Writer) error {
		b := appendNumbers([]byte{version}, snap.maxEpoch, snap.era, snap.eraIndex, uint64(len(snap.legions)))
		for _, name := range sortedKeys(snap.legions) {
			b = appendState(b, snap.get(name))
		}
		b = appendNumbers(b, uint64(len(snap.jobs)))
		for _, key := range slices.SortedFunc(maps.Keys(snap.jobs), jobKey.compare) {
			j := snap.jobs[key]
			b = appendTimes(op.AppendBytes(op.AppendBytes(b, key.legion), key.name), j.floor, j.since, j.Switched)
			b = appendNumbers(appendRun(append(b, bit(j.Disabled)), j.Failure), j.Index, j.Schedule, uint64(len(j.Runs)))
			for _, run := range j.Runs {
				b = appendRun(b, run)
			}
		}
		b = appendLocks(appendNumbers(b, snap.lockEra), snap.locks)
		_, err := w.Write(appendLockExits(b, snap.lockExits))
		return err
	}
}

// Restore decodes a snapshot without changing the state. Calling install replaces the state with the snapshot.
func (t *StateMachine) Restore(from io.Reader) (install func(), err error) {
	b, err := io.ReadAll(io.LimitReader(from, maxSnapshot))
	if err != nil {
		return nil, fmt.Errorf("lord: read snapshot: %w", err)
	}

	r := newDecoder(b)
	if r.Byte() != version {
		return nil, errFormat
	}

	maxEpoch := r.Uvarint()
	era := r.Uvarint()
	eraIndex := r.Uvarint()
	legions := map[string]State{}
	jobs := map[jobKey]Job{}
	legionCount := r.count(maxLegions)
	for range legionCount {
		s := r.state()
		legions[s.Legion] = s
		maxEpoch = max(maxEpoch, s.Epoch)
	}

	jobCount := r.count(maxJobs)
	for range jobCount {
		key := jobKey{r.text(), r.text()}
		jobs[key] = r.job()
	}

	lockEra := r.Uvarint()
	locks, waiters := r.locks()
	exits := r.lockExits()
	if !r.done() || len(legions) != legionCount || len(jobs) != jobCount || era >= maxEra {
		return nil, errFormat
	}

	return func() {
		defer t.notifyLegions()
		t.mu.Lock()
		defer t.mu.Unlock()
		t.legions = legions
		t.jobs = jobs
		t.maxEpoch = maxEpoch
		t.era = era
		t.eraIndex = eraIndex
		t.locks = locks
		t.lockExits = exits
		t.waiters = waiters
		t.lockEra = lockEra
	}, nil
}

func (r *decoder) job() Job {
	j := Job{
		floor:    r.time(),
		since:    r.time(),
		Switched: r.time(),
		Disabled: r.bool(),
		Failure:  r.run(),
		Index:    r.Uvarint(),
		Schedule: r.Uvarint(),
	}
	for range r.count(MaxRuns) {
		j.Runs = append(j.Runs, r.run())
	}
	return j
}
