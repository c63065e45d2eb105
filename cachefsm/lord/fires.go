package lord

import (
	"cmp"
	"slices"
	"strconv"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

const (
	// jobKeyPrefix begins the name that a job has in a snapshot. No legion's does.
	jobKeyPrefix = "\x00"
	// maxClaims are remembered of a job. Whatever is older than all of them counts as begun.
	maxClaims = 32
	// truncatedClaims say that there were older ones, which are forgotten: some of the 32 may have been taken back since.
	truncatedClaims = maxClaims / 2
)

// runClaim is a time for which a job was begun, in seconds of the Unix epoch, and the epoch of the lord that began it.
type runClaim struct{ at, epoch uint64 }

// jobClaims is what is remembered of a job of a legion. It is never written to: snapshots share it.
type jobClaims struct {
	index  uint64     // of the entry that changed it last
	claims []runClaim // by their times
}

func jobKey(legion, name string) string { return jobKeyPrefix + legion + jobKeyPrefix + name }

// find is the place of a time, and whether it is there.
func (j jobClaims) find(at uint64) (int, bool) {
	return slices.BinarySearchFunc(j.claims, at, func(f runClaim, at uint64) int { return cmp.Compare(f.at, at) })
}

// Fire asks whether a job of a legion may begin for its time at (R12). Whoever is told op.OK begins it, and nobody is told so
// twice for one time, whatever the clocks of the nodes show: later it is op.Exists. Only the holder of the epoch may ask, and only
// for a time after LastFire.
func Fire(legion string, epoch, incarnation uint64, name string, at time.Time) []byte {
	b := op.Uvarint(op.Uvarint(op.Bytes(newCommand(kindClaimRun), legion), epoch), incarnation)
	return op.Uvarint(op.Bytes(b, name), uint64(max(at.Unix(), 0)))
}

// TakeBack says that a job that Fire allowed in this epoch did not begin, and never will: the next lord may ask.
func TakeBack(legion string, epoch uint64, name string, at time.Time) []byte {
	b := op.Bytes(op.Uvarint(op.Bytes(newCommand(kindUnclaimRun), legion), epoch), name)
	return op.Uvarint(b, uint64(max(at.Unix(), 0)))
}

// LastFire is the latest time up to until for which a job was begun; zero if none is remembered. It is until itself where what was
// begun then is forgotten. A lord must see to that before it asks: after a TakeBack Fire would allow such a time again, and it
// has to answer as it did in earlier versions, or nodes would differ while they are upgraded. Safe to call at any time.
func (t *Table) LastFire(legion, name string, until time.Time) time.Time {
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

func (t *Table) claimRun(index uint64, r *decoder) op.Result {
	legion, epoch, incarnation, name, at := r.text(), r.Uvarint(), r.Uvarint(), r.text(), r.Uvarint()
	key := jobKey(legion, name)
	if !r.done() || legion == "" || name == "" || len(key) > maxName || at > maxTime {
		return op.Result{Code: op.Invalid}
	}
	// Who is asked to make place would end the job at once.
	if s := t.get(legion); s.Phase != Held || s.Epoch != epoch || s.Boot != incarnation {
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

func (t *Table) unclaimRun(index uint64, r *decoder) op.Result {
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

func (t *Table) putJob(key string, j jobClaims) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.jobs[key] = j
}

// ensureCapacity sees that a snapshot has a place for one more legion or job. The job goes that changed longest ago: its next time is
// far from those that are forgotten.
func (t *Table) ensureCapacity() bool {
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

// toState is a job in a snapshot: a legion that nobody rules, with its times where failed hooks are counted. A version that
// knows of no jobs reads it so, keeps it, and has it in its own snapshots.
func (j jobClaims) toState(key string) State {
	s := State{Legion: key, RenewIndex: j.index, Suspended: make(map[string]uint64, len(j.claims))}
	for _, f := range j.claims {
		s.Suspended[strconv.FormatUint(f.at, 10)] = f.epoch
	}
	return s
}

// toJobClaims is what toState was made of.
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
