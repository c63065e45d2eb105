package lord

import (
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// version is the first byte of every command, query reply and snapshot.
const version = 1

var errFormat = errors.New("lord: malformed lease state or unknown format version")

// decoder wraps op.Reader and enforces the size limits of the lease state machine.
type decoder struct {
	op.Reader
	invalid bool // a value was out of range
}

func newDecoder(b []byte) *decoder { return &decoder{Reader: op.NewReader(b)} }

func (r *decoder) text() string {
	b := r.Bytes()
	r.invalid = r.invalid || len(b) > maxName
	return string(b)
}

// cause reads the field that WithCause appends, if there is one.
func (r *decoder) cause() string {
	if r.Len() == 0 {
		return ""
	}
	cause := r.text()
	r.invalid = r.invalid || cause == ""
	return cause
}

func (r *decoder) duration() time.Duration {
	return time.Duration(min(r.Uvarint(), math.MaxInt64))
}

// time reads a time that appendTimes wrote.
func (r *decoder) time() time.Time {
	n := r.Uvarint()
	r.invalid = r.invalid || n > math.MaxInt64
	if n == 0 {
		return time.Time{}
	}
	return time.Unix(0, int64(n))
}

// appendTimes appends times as Unix nanoseconds. A time before 1970, such as the zero time, becomes 0.
func appendTimes(b []byte, all ...time.Time) []byte {
	for _, t := range all {
		b = op.AppendUvarint(b, uint64(max(t.Sub(time.Unix(0, 0)), 0)))
	}
	return b
}

func bit(set bool) byte {
	if set {
		return 1
	}
	return 0
}

func (r *decoder) bool() bool {
	b := r.Byte()
	r.invalid = r.invalid || b > 1
	return b == 1
}

// count reads the length of a list. It rejects a length above limit or above the number of remaining bytes, since each
// element takes at least one byte.
func (r *decoder) count(limit int) int {
	n := r.Uvarint()
	if n > uint64(limit) || n > uint64(r.Len()) {
		r.invalid = true
		return 0
	}
	return int(n)
}

func (r *decoder) done() bool { return r.Done() && !r.invalid }

// driftUnit scales the clock rate error to parts per million, because the encoding has only integers. No clock needs more
// precision.
const driftUnit = 1e6

func appendTiming(b []byte, n LeaseTiming) []byte {
	for _, d := range []time.Duration{n.Lease, n.Renew, n.Retry, n.Soft, n.Kill, n.Stall, n.Reap, n.Grace, n.StopGrace, n.Offer, n.Cleanup} {
		b = op.AppendUvarint(b, uint64(max(d, 0)))
	}
	return op.AppendUvarint(b, uint64(math.Round(min(max(n.MaxDrift, 0), 1)*driftUnit)))
}

func (r *decoder) timing() LeaseTiming {
	n := LeaseTiming{
		Lease: r.duration(), Renew: r.duration(), Retry: r.duration(), Soft: r.duration(), Kill: r.duration(),
		Stall: r.duration(), Reap: r.duration(), Grace: r.duration(), StopGrace: r.duration(), Offer: r.duration(),
		Cleanup: r.duration(),
	}
	n.MaxDrift = float64(min(r.Uvarint(), driftUnit)) / driftUnit
	return n
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func appendNumbers(b []byte, all ...uint64) []byte {
	for _, v := range all {
		b = op.AppendUvarint(b, v)
	}
	return b
}

func appendMarks(b []byte, m map[string]uint64) []byte {
	b = op.AppendUvarint(b, uint64(len(m)))
	for _, name := range sortedKeys(m) {
		b = op.AppendUvarint(op.AppendBytes(b, name), m[name])
	}
	return b
}

func (r *decoder) marks() map[string]uint64 {
	n := r.count(maxMarks)
	if n == 0 {
		return nil
	}
	m := make(map[string]uint64, n)
	for range n {
		name := r.text()
		m[name] = r.Uvarint()
	}
	return m
}

func appendStanding(b []byte, s Standing) []byte {
	b = appendNumbers(op.AppendBytes(b, s.Preferred), s.PreferredEpoch, uint64(len(s.HoldDowns)))
	for _, node := range sortedKeys(s.HoldDowns) {
		h := s.HoldDowns[node]
		b = append(appendNumbers(op.AppendBytes(b, node), h.Count, h.Epoch), bit(h.Active), bit(h.CheckOnly))
	}
	b = appendNumbers(b, uint64(len(s.Unlord)))
	for _, node := range sortedKeys(s.Unlord) {
		b = op.AppendBytes(appendNumbers(op.AppendBytes(b, node), s.Unlord[node].Epoch), s.Unlord[node].Failure)
	}
	return b
}

func (r *decoder) standing() Standing {
	s := Standing{Preferred: r.text(), PreferredEpoch: r.Uvarint()}
	for range r.count(maxMarks) {
		node := r.text()
		h := HoldDown{Count: r.Uvarint(), Epoch: r.Uvarint(), Active: r.Byte() != 0, CheckOnly: r.Byte() != 0}
		s.HoldDowns = withMark(s.HoldDowns, node, h)
	}
	for range r.count(maxMarks) {
		s.Unlord = withMark(s.Unlord, r.text(), UnlordResult{Epoch: r.Uvarint(), Failure: r.text()})
	}
	return s
}

func appendState(b []byte, s State) []byte {
	b = op.AppendBytes(b, s.Legion)
	b = append(b, byte(s.Phase), byte(s.Reason))
	b = op.AppendUvarint(b, s.Epoch)
	b = op.AppendBytes(b, s.Holder)
	b = op.AppendUvarint(b, s.Incarnation)
	b = op.AppendBytes(b, s.Successor)
	b = appendTiming(b, s.Timing)
	b = appendNumbers(b, uint64(s.UnlordTime), s.RenewIndex, s.RenewSeq, s.VacancyIndex)
	b = op.AppendBytes(appendMarks(appendMarks(b, s.Dead), s.Suspended), s.LastFailure)
	return appendNumbers(appendMaintenance(appendStanding(b, s.Standing), s.Maintenance), s.Era, s.EraIndex)
}

func (r *decoder) state() State {
	s := State{Legion: r.text()}
	phase := r.Byte()
	reason := r.Byte()
	s.Phase = Phase(phase)
	s.Reason = Reason(reason)
	s.Epoch = r.Uvarint()
	s.Holder = r.text()
	s.Incarnation = r.Uvarint()
	s.Successor = r.text()
	s.Timing = r.timing()
	s.UnlordTime = r.duration()
	s.RenewIndex = r.Uvarint()
	s.RenewSeq = r.Uvarint()
	s.VacancyIndex = r.Uvarint()
	s.Dead = r.marks()
	s.Suspended = r.marks()
	s.LastFailure = r.text()
	s.Standing = r.standing()
	s.Maintenance = r.maintenance()
	s.Era = r.Uvarint()
	s.EraIndex = r.Uvarint()
	if s.Phase > Revoked || s.Reason > Expired {
		r.invalid = true
	}
	return s
}

// appendRun appends run. It shortens texts that are too long, and keeps the end of the output.
func appendRun(b []byte, run Run) []byte {
	b = appendNumbers(appendTimes(b, run.Scheduled, run.Until, run.Started), run.Epoch, uint64(max(run.Duration, 0)))
	for _, text := range []string{run.Node, string(run.Outcome), run.Error} {
		b = op.AppendBytes(b, text[:min(len(text), maxName)])
	}
	return op.AppendBytes(op.AppendVarint(b, int64(run.Code)), run.Output[max(len(run.Output)-maxOutput, 0):])
}

func (r *decoder) run() Run {
	run := Run{
		Scheduled: r.time(), Until: r.time(), Started: r.time(), Epoch: r.Uvarint(), Duration: r.duration(),
		Node: r.text(), Outcome: Outcome(r.text()), Error: r.text(), Code: int(int32(r.Varint())), Output: string(r.Bytes()),
	}
	known := run.Outcome.IsFailure() || slices.Contains([]Outcome{"", RunRunning, RunSucceeded, RunSkipped}, run.Outcome)
	r.invalid = r.invalid || !known || len(run.Output) > maxOutput || run.Until.Before(run.Scheduled) ||
		run.Scheduled.IsZero() != run.Until.IsZero()
	return run
}

// DecodeState decodes the result of a Query. It returns an error if b is malformed or has an unknown version.
func DecodeState(b []byte) (State, error) {
	r := newDecoder(b)
	if r.Byte() != version {
		return State{}, errFormat
	}
	s := r.state()
	if !r.done() {
		return State{}, errFormat
	}
	return s, nil
}
