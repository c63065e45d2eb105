// Package certstore is the state machine that holds a cluster's ACME accounts, challenges, certificates and locks. It is
// a small key-value store with a conditional write. It is separate from the caches, so that no cache command can reach
// it and nothing is evicted. The values are opaque; the caller encrypts them.
//
// The encoding uses unsigned varints, and byte strings with a length prefix:
//
//	put      = kind key value
//	swap     = kind key value old ttl
//	get      = kind key
//	list     = kind prefix
//	snapshot = [ version count { key value expires } ]
//
// A number must never be reused as a kind, so a changed op gets a new one.
package certstore

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// FirstKind is the lowest first byte of an op of this package.
const FirstKind = 96

const (
	kindPut  = 96
	kindSwap = 97
	kindGet  = 98
	kindList = 99

	snapshotVersion = 1

	maxKey   = 1024
	maxValue = 256 << 10
	maxItems = 100_000
	maxTTL   = time.Hour
)

// Put returns an op that stores value, or deletes the key if value is empty. The result is op.Full if there is no room.
func Put(key string, value []byte) []byte {
	b := []byte{kindPut}
	b = op.AppendBytes(b, key)
	return op.AppendBytes(b, value)
}

// Swap is like Put, but returns op.Exists if the key has a value other than old. If ttl is positive, the value expires.
func Swap(key string, old, value []byte, ttl time.Duration) []byte {
	b := Put(key, value)
	b[0] = kindSwap
	b = op.AppendBytes(b, old)
	return op.AppendUvarint(b, uint64(ttl))
}

// Get returns a read-only op whose result has the value of key in Bytes, or is op.NotFound.
func Get(key string) []byte { return op.AppendBytes([]byte{kindGet}, key) }

// List returns a read-only op whose result has the sorted keys with a prefix in Bytes, each followed by a newline.
func List(prefix string) []byte { return op.AppendBytes([]byte{kindList}, prefix) }

type item struct {
	value   []byte        // never modified
	expires time.Duration // 0 if it does not
}

// StateMachine implements cachefsm.StateMachine.
type StateMachine struct {
	items map[string]item
	timed bool // an item may expire
}

// New returns an empty store.
func New() *StateMachine { return &StateMachine{items: map[string]item{}} }

// Apply applies a Put or a Swap.
func (s *StateMachine) Apply(_ uint64, at time.Duration, o []byte) op.Result {
	r := op.NewReader(o)
	kind := r.Byte()
	key := string(r.Bytes())
	value := r.Bytes()
	var old []byte
	var ttl uint64
	if kind == kindSwap {
		old = r.Bytes()
		ttl = r.Uvarint()
	}

	current, found := s.items[key]
	switch {
	case !r.Done() || (kind != kindPut && kind != kindSwap) || len(key) > maxKey || strings.Contains(key, "\n") || len(value) > maxValue ||
		ttl > uint64(maxTTL):
		return op.Result{Code: op.Invalid}
	case kind == kindSwap && found && !bytes.Equal(current.value, old):
		return op.Result{Code: op.Exists}
	case len(value) == 0:
		delete(s.items, key)
	case !found && len(s.items) >= maxItems:
		return op.Result{Code: op.Full}
	case ttl > 0:
		s.items[key] = item{bytes.Clone(value), at + time.Duration(ttl)}
		s.timed = true
	default:
		s.items[key] = item{value: bytes.Clone(value)}
	}
	return op.Result{}
}

// Read runs a Get or a List.
func (s *StateMachine) Read(o []byte) (result op.Result) {
	r := op.NewReader(o)
	kind := r.Byte()
	key := string(r.Bytes())
	switch {
	case !r.Done() || (kind != kindGet && kind != kindList):
		result.Code = op.Invalid
	case kind == kindGet:
		result.Bytes = s.items[key].value
		if result.Bytes == nil {
			result.Code = op.NotFound
		}
	default:
		for _, other := range slices.Sorted(maps.Keys(s.items)) {
			if strings.HasPrefix(other, key) {
				result.Bytes = append(result.Bytes, other...)
				result.Bytes = append(result.Bytes, '\n')
			}
		}
	}
	return result
}

// Advance removes the items that have expired.
func (s *StateMachine) Advance(at time.Duration) {
	if !s.timed {
		return
	}
	s.timed = false
	maps.DeleteFunc(s.items, func(_ string, it item) bool {
		s.timed = s.timed || it.expires > at
		return it.expires != 0 && it.expires <= at
	})
}

// Timed reports whether an item may expire.
func (s *StateMachine) Timed() bool { return s.timed }

// Snapshot captures the state. An empty store writes nothing.
func (s *StateMachine) Snapshot() func(io.Writer) error {
	items := maps.Clone(s.items)
	return func(w io.Writer) error {
		if len(items) == 0 {
			return nil
		}
		b := op.AppendUvarint([]byte{snapshotVersion}, uint64(len(items)))
		for _, key := range slices.Sorted(maps.Keys(items)) {
			b = op.AppendBytes(b, key)
			b = op.AppendBytes(b, items[key].value)
			b = op.AppendUvarint(b, uint64(items[key].expires))
		}
		_, err := w.Write(b)
		return err
	}
}

// Restore decodes a snapshot and returns a function that replaces the state with it.
func (s *StateMachine) Restore(from io.Reader) (adopt func(), err error) {
	in := op.NewStream(from)
	restored := New()
	if in.More() {
		if version := in.Byte(); version != snapshotVersion {
			in.Fail(fmt.Errorf("unsupported version %d", version))
		}
		for n := in.Count(maxItems); n > 0 && in.Err() == nil; n-- {
			key := in.String(maxKey)
			it := item{in.Copy(maxValue), time.Duration(in.Count(math.MaxInt))}
			restored.items[key] = it
			restored.timed = restored.timed || it.expires > 0
		}
	}

	if in.Err() != nil {
		return nil, fmt.Errorf("read certificate store snapshot: %w", in.Err())
	}
	return func() { *s = *restored }, nil
}
