package lord

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/cohortd/cohort/cachefsm/op"
)

// maxSnapshot limits the bytes that Restore reads. It is far above the size of maxLegions legions with full dead and
// suspended lists.
const maxSnapshot = 512 << 20

// Snapshot captures the current state and returns a function that writes it. The encoding is deterministic: equal
// states produce equal bytes on every node.
func (t *StateMachine) Snapshot() func(io.Writer) error {
	write := t.SnapshotWithAttachment()
	return func(w io.Writer) error { return write(w, nil) }
}

// SnapshotWithAttachment is like Snapshot, but the returned function also stores up to MaxAttachment bytes of opaque data.
func (t *StateMachine) SnapshotWithAttachment() func(w io.Writer, attachment []byte) error {
	t.mu.RLock()
	snap := &StateMachine{legions: maps.Clone(t.legions), jobs: maps.Clone(t.jobs), maxEpoch: t.maxEpoch, era: t.era, eraIndex: t.eraIndex}
	t.mu.RUnlock()
	return func(w io.Writer, attachment []byte) error {
		if len(attachment) > MaxAttachment {
			return fmt.Errorf("lord: snapshot attachment of %d bytes is too large", len(attachment))
		}
		records := attachmentRecords(attachment)
		b := []byte{version}
		for _, v := range []uint64{snap.maxEpoch, snap.era, snap.eraIndex, uint64(len(snap.legions) + len(snap.jobs) + len(records))} {
			b = op.AppendUvarint(b, v)
		}
		for _, key := range slices.Sorted(maps.Keys(snap.jobs)) { // job keys sort before all legion names
			b = appendState(b, snap.jobs[key].toState(key))
		}
		for _, name := range snap.names() {
			b = appendState(b, snap.get(name))
		}
		for _, s := range records {
			b = appendState(b, s)
		}
		_, err := w.Write(b)
		return err
	}
}

// Restore decodes a snapshot without changing the state. Calling install replaces the state with the snapshot.
func (t *StateMachine) Restore(from io.Reader) (install func(), err error) {
	install, _, err = t.RestoreWithAttachment(from)
	return install, err
}

// RestoreWithAttachment is like Restore, but also returns the snapshot's attachment, if it has one.
func (t *StateMachine) RestoreWithAttachment(from io.Reader) (install func(), attachment []byte, err error) {
	b, err := io.ReadAll(io.LimitReader(from, maxSnapshot))
	if err != nil {
		return nil, nil, fmt.Errorf("lord: read snapshot: %w", err)
	}
	r := newDecoder(b)
	if r.Byte() != version {
		return nil, nil, errFormat
	}
	floor, era, eraIndex := r.Uvarint(), r.Uvarint(), r.Uvarint()
	n := r.count(maxLegions + maxAttachmentRecords)
	legions, jobs := make(map[string]State, n), map[string]jobClaims{}
	for range n {
		s := r.state()
		if strings.HasPrefix(s.Legion, jobKeyPrefix) {
			j, ok := s.toJobClaims()
			r.invalid = r.invalid || !ok
			jobs[s.Legion] = j
			continue
		}
		legions[s.Legion] = s
		floor = max(floor, s.Epoch)
	}
	if !r.done() || len(legions)+len(jobs) != n || era >= maxEra {
		return nil, nil, errFormat
	}
	if attachment = takeAttachment(legions); len(legions)+len(jobs) > maxLegions {
		return nil, nil, errFormat
	}
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.legions, t.jobs, t.maxEpoch, t.era, t.eraIndex = legions, jobs, floor, era, eraIndex
	}, attachment, nil
}
