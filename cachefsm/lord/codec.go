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

func (d *decoder) text() string {
	b := d.Bytes()
	d.invalid = d.invalid || len(b) > maxName
	return string(b)
}

// cause reads the field that WithCause appends, if there is one.
func (d *decoder) cause() string {
	if d.Len() == 0 {
		return ""
	}
	cause := d.text()
	d.invalid = d.invalid || cause == ""
	return cause
}

func (d *decoder) duration() time.Duration {
	return time.Duration(min(d.Uvarint(), math.MaxInt64))
}

// time reads a time that appendTime wrote.
func (d *decoder) time() time.Time {
	n := d.Uvarint()
	d.invalid = d.invalid || n > math.MaxInt64
	if n == 0 {
		return time.Time{}
	}
	return time.Unix(0, int64(n))
}

// appendTime appends t as Unix nanoseconds. A time before 1970, such as the zero time, becomes 0.
func appendTime(b []byte, t time.Time) []byte {
	return op.AppendUvarint(b, uint64(max(t.Sub(time.Unix(0, 0)), 0)))
}

func bit(set bool) byte {
	if set {
		return 1
	}
	return 0
}

func (d *decoder) bool() bool {
	b := d.Byte()
	d.invalid = d.invalid || b > 1
	return b == 1
}

// count reads the length of a list. It rejects a length above limit or above the number of remaining bytes, since each
// element takes at least one byte.
func (d *decoder) count(limit int) int {
	n := d.Uvarint()
	if n > uint64(limit) || n > uint64(d.Len()) {
		d.invalid = true
		return 0
	}
	return int(n)
}

func (d *decoder) done() bool { return d.Done() && !d.invalid }

// driftUnit scales the clock rate error to parts per million, because the encoding has only integers. No clock needs more
// precision.
const driftUnit = 1e6

func appendTiming(b []byte, timing LeaseTiming) []byte {
	for _, d := range []time.Duration{timing.Lease, timing.Renew, timing.Retry, timing.Soft, timing.Kill, timing.Stall, timing.Reap, timing.Grace, timing.StopGrace, timing.Offer, timing.Cleanup} {
		b = op.AppendUvarint(b, uint64(max(d, 0)))
	}
	return op.AppendUvarint(b, uint64(math.Round(min(max(timing.MaxDrift, 0), 1)*driftUnit)))
}

func (d *decoder) timing() LeaseTiming {
	timing := LeaseTiming{
		Lease: d.duration(), Renew: d.duration(), Retry: d.duration(), Soft: d.duration(), Kill: d.duration(),
		Stall: d.duration(), Reap: d.duration(), Grace: d.duration(), StopGrace: d.duration(), Offer: d.duration(),
		Cleanup: d.duration(),
	}
	timing.MaxDrift = float64(min(d.Uvarint(), driftUnit)) / driftUnit
	return timing
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func appendMarks(b []byte, m map[string]uint64) []byte {
	b = op.AppendUvarint(b, uint64(len(m)))
	for _, name := range sortedKeys(m) {
		b = op.AppendBytes(b, name)
		b = op.AppendUvarint(b, m[name])
	}
	return b
}

func (d *decoder) marks() map[string]uint64 {
	n := d.count(maxMarks)
	if n == 0 {
		return nil
	}
	m := make(map[string]uint64, n)
	for range n {
		name := d.text()
		m[name] = d.Uvarint()
	}
	return m
}

func appendStanding(b []byte, s Standing) []byte {
	b = op.AppendBytes(b, s.Preferred)
	b = op.AppendUvarint(b, s.PreferredEpoch)
	b = op.AppendUvarint(b, uint64(len(s.HoldDowns)))
	for _, node := range sortedKeys(s.HoldDowns) {
		h := s.HoldDowns[node]
		b = op.AppendBytes(b, node)
		b = op.AppendUvarint(b, h.Count)
		b = op.AppendUvarint(b, h.Epoch)
		b = append(b, bit(h.Active))
		b = append(b, bit(h.CheckOnly))
	}
	b = op.AppendUvarint(b, uint64(len(s.Unlord)))
	for _, node := range sortedKeys(s.Unlord) {
		b = op.AppendBytes(b, node)
		b = op.AppendUvarint(b, s.Unlord[node].Epoch)
		b = op.AppendBytes(b, s.Unlord[node].Failure)
	}
	return b
}

func (d *decoder) standing() Standing {
	s := Standing{Preferred: d.text(), PreferredEpoch: d.Uvarint()}
	for range d.count(maxMarks) {
		node := d.text()
		h := HoldDown{Count: d.Uvarint(), Epoch: d.Uvarint(), Active: d.Byte() != 0, CheckOnly: d.Byte() != 0}
		s.HoldDowns = withMark(s.HoldDowns, node, h)
	}
	for range d.count(maxMarks) {
		s.Unlord = withMark(s.Unlord, d.text(), UnlordResult{Epoch: d.Uvarint(), Failure: d.text()})
	}
	return s
}

func appendState(b []byte, s State) []byte {
	b = op.AppendBytes(b, s.Legion)
	b = append(b, byte(s.Phase))
	b = append(b, byte(s.Reason))
	b = op.AppendUvarint(b, s.Epoch)
	b = op.AppendBytes(b, s.Holder)
	b = op.AppendUvarint(b, s.Incarnation)
	b = op.AppendBytes(b, s.Successor)
	b = appendTiming(b, s.Timing)
	b = op.AppendUvarint(b, uint64(s.UnlordTime))
	b = op.AppendUvarint(b, s.RenewIndex)
	b = op.AppendUvarint(b, s.RenewSeq)
	b = op.AppendUvarint(b, s.VacancyIndex)
	b = appendMarks(b, s.Dead)
	b = appendMarks(b, s.Suspended)
	b = op.AppendBytes(b, s.LastFailure)
	b = appendStanding(b, s.Standing)
	b = appendMaintenance(b, s.Maintenance)
	b = op.AppendUvarint(b, s.Era)
	return op.AppendUvarint(b, s.EraIndex)
}

func (d *decoder) state() State {
	s := State{Legion: d.text()}
	phase := d.Byte()
	reason := d.Byte()
	s.Phase = Phase(phase)
	s.Reason = Reason(reason)
	s.Epoch = d.Uvarint()
	s.Holder = d.text()
	s.Incarnation = d.Uvarint()
	s.Successor = d.text()
	s.Timing = d.timing()
	s.UnlordTime = d.duration()
	s.RenewIndex = d.Uvarint()
	s.RenewSeq = d.Uvarint()
	s.VacancyIndex = d.Uvarint()
	s.Dead = d.marks()
	s.Suspended = d.marks()
	s.LastFailure = d.text()
	s.Standing = d.standing()
	s.Maintenance = d.maintenance()
	s.Era = d.Uvarint()
	s.EraIndex = d.Uvarint()
	if s.Phase > Revoked || s.Reason > Expired {
		d.invalid = true
	}
	return s
}

// appendRun appends run. It shortens texts that are too long, and keeps the end of the output.
func appendRun(b []byte, run Run) []byte {
	b = appendTime(b, run.Scheduled)
	b = appendTime(b, run.Until)
	b = appendTime(b, run.Started)
	b = op.AppendUvarint(b, run.Epoch)
	b = op.AppendUvarint(b, uint64(max(run.Duration, 0)))
	for _, text := range []string{run.Node, string(run.Outcome), run.Error} {
		b = op.AppendBytes(b, text[:min(len(text), maxName)])
	}
	b = op.AppendVarint(b, int64(run.Code))
	return op.AppendBytes(b, run.Output[max(len(run.Output)-maxOutput, 0):])
}

func (d *decoder) run() Run {
	run := Run{
		Scheduled: d.time(), Until: d.time(), Started: d.time(), Epoch: d.Uvarint(), Duration: d.duration(),
		Node: d.text(), Outcome: Outcome(d.text()), Error: d.text(), Code: int(int32(d.Varint())), Output: string(d.Bytes()),
	}
	known := run.Outcome.IsFailure() || slices.Contains([]Outcome{"", RunRunning, RunSucceeded, RunSkipped}, run.Outcome)
	d.invalid = d.invalid || !known || len(run.Output) > maxOutput || run.Until.Before(run.Scheduled) ||
		run.Scheduled.IsZero() != run.Until.IsZero()
	return run
}

// DecodeState decodes the result of a Query. It returns an error if b is malformed or has an unknown version.
func DecodeState(b []byte) (State, error) {
	d := newDecoder(b)
	if d.Byte() != version {
		return State{}, errFormat
	}
	s := d.state()
	if !d.done() {
		return State{}, errFormat
	}
	return s, nil
}
