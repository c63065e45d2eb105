package lord

import (
	"cmp"
	"slices"
	"strconv"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

const (
	// jobKeyPrefix distinguishes job keys from legion names in a snapshot. No legion name may start with it.
	jobKeyPrefix = "\x00"
	// maxClaims is the number of claims kept per job. When the list is full, any time before its oldest entry counts as
	// claimed.
	maxClaims = 32
	// truncatedClaims is the list length from which older claims are assumed to have been evicted. It is below
	// maxClaims because UnclaimRun may have shortened a full list.
	truncatedClaims = maxClaims / 2
)

// runClaim records that the lord of an epoch claimed one run of a cron job. at is the scheduled time in Unix seconds.
type runClaim struct{ at, epoch uint64 }

// jobClaims holds the recent run claims of one cron job. It is immutable, because snapshots share it.
type jobClaims struct {
	index  uint64     // log index of the last change
	claims []runClaim // sorted by scheduled time
}

func jobKey(legion, name string) string { return jobKeyPrefix + legion + jobKeyPrefix + name }

// find returns the position of a scheduled time in the claims, and whether it is present.
func (j jobClaims) find(at uint64) (int, bool) {
	return slices.BinarySearchFunc(j.claims, at, func(f runClaim, at uint64) int { return cmp.Compare(f.at, at) })
}

// ClaimRun encodes a command that claims the run of a legion's cron job scheduled for at (R12). The caller starts the
// job only if the result is op.OK. Later claims of the same time return op.Exists, whatever the nodes' clocks show.
// Only the holder of the epoch may claim a run, and only for a time after LastClaim.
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
//
// A lord must check LastClaim before ClaimRun, because after an UnclaimRun the state machine would accept an evicted
// time again. Apply cannot reject that itself: it must behave as in earlier versions, or replicas would diverge during
// a rolling upgrade.
func (t *StateMachine) LastClaim(legion, name string, until time.Time) time.Time {
	t.mu.RLock()
	defer t.mu.RUnlock()
	j := t.jobs[jobKey(legion, name)]
	i, found := j.find(uint64(max(until.Unix(), 0)))
	if found {
		i++
	}
	switch {
	case i > 0:
		return time.Unix(int64(j.claims[i-1].at), 0)
	case len(j.claims) >= truncatedClaims:
		return until
	}
	return time.Time{}
}

func (t *StateMachine) claimRun(index uint64, r *decoder) op.Result {
	legion, epoch, incarnation, name, at := r.text(), r.Uvarint(), r.Uvarint(), r.text(), r.Uvarint()
	key := jobKey(legion, name)
	if !r.done() || legion == "" || name == "" || len(key) > maxName || at > maxTime {
		return op.Result{Code: op.Invalid}
	}
	// Refuse a holder that is handing over, since it would kill the job immediately.
	if s := t.get(legion); s.Phase != Held || s.Epoch != epoch || s.Incarnation != incarnation {
		return op.Result{Code: op.Refused}
	}
	j, known := t.jobs[key]
	i, found := j.find(at)
	if found || i == 0 && len(j.claims) >= maxClaims {
		return op.Result{Code: op.Exists}
	}
	if !known && !t.ensureCapacity() {
		return op.Result{Code: op.Full}
	}
	claims := slices.Concat(j.claims[:i], []runClaim{{at, epoch}}, j.claims[i:])
	t.putJob(key, jobClaims{index, claims[max(0, len(claims)-maxClaims):]})
	return op.Result{}
}

func (t *StateMachine) unclaimRun(index uint64, r *decoder) op.Result {
	legion, epoch, name, at := r.text(), r.Uvarint(), r.text(), r.Uvarint()
	if !r.done() {
		return op.Result{Code: op.Invalid}
	}
	key := jobKey(legion, name)
	j := t.jobs[key]
	i, found := j.find(at)
	if !found || j.claims[i].epoch != epoch {
		return op.Result{Code: op.Refused}
	}
	t.putJob(key, jobClaims{index, slices.Concat(j.claims[:i], j.claims[i+1:])})
	return op.Result{}
}

func (t *StateMachine) putJob(key string, j jobClaims) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.jobs[key] = j
}

// ensureCapacity makes space for one more legion or job within the snapshot's limit, and reports whether it could. It
// evicts the least recently changed job, whose next run is the farthest from the claims that are lost.
func (t *StateMachine) ensureCapacity() bool {
	if len(t.legions)+len(t.jobs) < maxLegions {
		return true
	}
	oldest := ""
	for key, j := range t.jobs {
		if o := t.jobs[oldest]; oldest == "" || j.index < o.index || j.index == o.index && key < oldest {
			oldest = key
		}
	}
	if oldest == "" {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.jobs, oldest)
	return true
}

// toState encodes a job's claims for a snapshot as a vacant legion, with the claims in the Suspended map. A version
// without cron support reads this as a legion and preserves it in its own snapshots.
func (j jobClaims) toState(key string) State {
	s := State{Legion: key, RenewIndex: j.index, Suspended: make(map[string]uint64, len(j.claims))}
	for _, f := range j.claims {
		s.Suspended[strconv.FormatUint(f.at, 10)] = f.epoch
	}
	return s
}

// toJobClaims is the inverse of jobClaims.toState. ok is false if s is not a valid encoding.
func (s State) toJobClaims() (j jobClaims, ok bool) {
	j.index = s.RenewIndex
	for text, epoch := range s.Suspended {
		at, err := strconv.ParseUint(text, 10, 64)
		if err != nil || at > maxTime {
			return jobClaims{}, false
		}
		i, found := j.find(at)
		if found {
			return jobClaims{}, false
		}
		j.claims = slices.Insert(j.claims, i, runClaim{at, epoch})
	}
	return j, len(j.claims) <= maxClaims
}
