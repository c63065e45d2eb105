package lord

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

const (
	maxJobs   = 1024
	maxClaims = 32 // kept per job; older ones are evicted
)

// runClaim records that the lord of an epoch claimed one run of a cron job. at is the scheduled time in Unix seconds.
type runClaim struct{ at, epoch uint64 }

// jobClaims holds the recent run claims of one cron job. It is immutable, because snapshots share it.
type jobClaims struct {
	index  uint64     // log index of the last change
	floor  uint64     // 1 + the latest evicted time; all earlier times count as claimed
	claims []runClaim // sorted by scheduled time
}

type jobKey struct{ legion, name string }

func (k jobKey) compare(other jobKey) int {
	return cmp.Or(cmp.Compare(k.legion, other.legion), cmp.Compare(k.name, other.name))
}

// find returns the position of a scheduled time in the claims, and whether it is present.
func (j jobClaims) find(at uint64) (int, bool) {
	return slices.BinarySearchFunc(j.claims, at, func(f runClaim, at uint64) int { return cmp.Compare(f.at, at) })
}

// ClaimRun encodes a command that claims the run of a legion's cron job scheduled for at (R12). The caller starts the
// job only if the result is op.OK. Later claims of the same time return op.Exists, whatever the nodes' clocks show.
// Only the holder of the epoch may claim a run.
func ClaimRun(legion string, epoch, incarnation uint64, name string, at time.Time) []byte {
	b := op.AppendUvarint(op.AppendUvarint(op.AppendBytes(newCommand(kindClaimRun), legion), epoch), incarnation)
	return op.AppendUvarint(op.AppendBytes(b, name), uint64(max(at.Unix(), 0)))
}

// UnclaimRun encodes a command that withdraws a claim made in this epoch, so that the next lord can claim the run. The
// caller guarantees that it did not start the job and never will.
func UnclaimRun(legion string, epoch uint64, name string, at time.Time) []byte {
	b := op.AppendBytes(op.AppendUvarint(op.AppendBytes(newCommand(kindUnclaimRun), legion), epoch), name)
	return op.AppendUvarint(b, uint64(max(at.Unix(), 0)))
}

// LastClaim returns the latest claimed time of a job that is not after until, or the zero time if there is none. If the
// claims from that period may have been evicted, it returns until itself. It is safe for concurrent use.
func (t *StateMachine) LastClaim(legion, name string, until time.Time) time.Time {
	t.mu.RLock()
	defer t.mu.RUnlock()
	j := t.jobs[jobKey{legion, name}]
	i, found := j.find(uint64(max(until.Unix(), 0)))
	if found {
		i++
	}
	switch {
	case i > 0:
		return time.Unix(int64(j.claims[i-1].at), 0)
	case j.floor > uint64(max(until.Unix(), 0)):
		return until
	case j.floor > 0:
		return time.Unix(int64(j.floor-1), 0)
	}
	return time.Time{}
}

func (t *StateMachine) claimRun(index uint64, r *decoder) op.Result {
	legion, epoch, incarnation, name, at := r.text(), r.Uvarint(), r.Uvarint(), r.text(), r.Uvarint()
	key := jobKey{legion, name}
	if !r.done() || legion == "" || name == "" || at > maxTime {
		return op.Result{Code: op.Invalid}
	}
	// Refuse a holder that is handing over, since it would kill the job immediately.
	if s := t.get(legion); s.Phase != Held || s.Epoch != epoch || s.Incarnation != incarnation {
		return op.Result{Code: op.Refused}
	}
	j := t.jobs[key]
	i, found := j.find(at)
	if found || at < j.floor {
		return op.Result{Code: op.Exists}
	}
	j.index, j.claims = index, slices.Concat(j.claims[:i], []runClaim{{at, epoch}}, j.claims[i:])
	if len(j.claims) > maxClaims {
		j.floor, j.claims = j.claims[0].at+1, j.claims[1:]
	}
	t.putJob(key, j)
	return op.Result{}
}

func (t *StateMachine) unclaimRun(index uint64, r *decoder) op.Result {
	legion, epoch, name, at := r.text(), r.Uvarint(), r.text(), r.Uvarint()
	if !r.done() {
		return op.Result{Code: op.Invalid}
	}
	key := jobKey{legion, name}
	j := t.jobs[key]
	i, found := j.find(at)
	if !found || j.claims[i].epoch != epoch {
		return op.Result{Code: op.Refused}
	}
	t.putJob(key, jobClaims{index, j.floor, slices.Concat(j.claims[:i], j.claims[i+1:])})
	return op.Result{}
}

// putJob stores j. If there are too many jobs, it evicts the least recently changed one, whose next run is the farthest
// from the claims that are lost.
func (t *StateMachine) putJob(key jobKey, j jobClaims) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, known := t.jobs[key]; !known && len(t.jobs) >= maxJobs {
		delete(t.jobs, slices.MinFunc(slices.Collect(maps.Keys(t.jobs)), func(a, b jobKey) int {
			return cmp.Or(cmp.Compare(t.jobs[a].index, t.jobs[b].index), a.compare(b))
		}))
	}
	t.jobs[key] = j
}
