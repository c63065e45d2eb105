package davlock

import (
	"math"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

// Command kinds. They are stored in the raft log next to the cache commands, so a number must never be reused.
const (
	FirstKind = 64 // lower kinds belong to other state machines

	kindFence   = 64
	kindCreate  = 65
	kindRefresh = 66
	kindUnlock  = 67
	kindDrop    = 68
	kindChanged = 80 // kinds from here on are read-only
)

// Field limits. The state machine enforces them itself because it does not trust the proposing node.
const (
	maxToken      = 128
	maxFieldBytes = 16 << 10 // bytes in a path, href, owner or principal
	maxTTL        = 7 * 24 * time.Hour
)

const (
	flagDeep = 1 << iota
	flagShared
	flagSelf
)

// Fence returns a command that advances the fencing token. The new token is in the result's Num. From then on, Create
// and Drop commands that carry an earlier token are rejected.
func Fence() []byte { return []byte{kindFence} }

// Create returns a command that grants l. Its result code is op.Exists if l conflicts with other locks, op.Full if a
// lock limit is reached, op.TooBig if a field is too long, and op.Refused if fence is not the current fencing token.
func Create(fence uint64, l Lock) []byte {
	b := []byte{kindCreate}
	b = op.AppendUvarint(b, fence)
	return appendLock(b, &l)
}

// Refresh returns a command that makes the lock with the given token expire ttl after the command is applied. Its
// result code is op.NotFound if no such lock covers path, and op.Refused if the lock belongs to another principal.
func Refresh(token, path, principal string, ttl time.Duration) []byte {
	b := encodeByToken(kindRefresh, token, path, principal)
	return op.AppendUvarint(b, uint64(max(ttl, 0)))
}

// Unlock returns a command that removes the lock with the given token. Its result codes are those of Refresh.
func Unlock(token, path, principal string) []byte {
	return encodeByToken(kindUnlock, token, path, principal)
}

func encodeByToken(kind byte, token, path, principal string) []byte {
	b := []byte{kind}
	b = op.AppendBytes(b, token)
	b = op.AppendBytes(b, path)
	return op.AppendBytes(b, principal)
}

// Drop returns a command that removes all locks rooted below path and, if self is true, those rooted at path. Its
// result code is op.Refused if fence is not the current fencing token.
func Drop(fence uint64, path string, self bool) []byte {
	var flags byte
	if self {
		flags = flagSelf
	}
	b := []byte{kindDrop}
	b = op.AppendUvarint(b, fence)
	b = op.AppendBytes(b, path)
	return append(b, flags)
}

// Changed returns a query for StateMachine.Read. The result's Num is the index of the last log entry that changed a lock.
func Changed() []byte { return []byte{kindChanged} }

func appendLock(b []byte, l *Lock) []byte {
	var flags byte
	if l.Deep {
		flags |= flagDeep
	}
	if l.Shared {
		flags |= flagShared
	}
	b = append(b, flags)
	for _, text := range []string{l.Token, l.Path, l.Href, l.Owner, l.Principal} {
		b = op.AppendBytes(b, text)
	}
	return op.AppendUvarint(b, uint64(max(l.TTL, 0)))
}

// fieldReader is the part of a command or snapshot decoder that readLock needs.
type fieldReader interface {
	Byte() byte
	Uvarint() uint64
}

func readLock(r fieldReader, text func(limit int) string) (l Lock) {
	flags := r.Byte()
	l.Deep = flags&flagDeep != 0
	l.Shared = flags&flagShared != 0
	l.Token = text(maxToken)
	l.Path = text(maxFieldBytes)
	l.Href = text(maxFieldBytes)
	l.Owner = text(maxFieldBytes)
	l.Principal = text(maxFieldBytes)
	l.TTL = readTTL(r)
	return l
}

func readTTL(r fieldReader) time.Duration { return time.Duration(min(r.Uvarint(), uint64(maxTTL))) }

// toTime converts the replicated log time to a time.Time. The result is comparable only with other log times, not with
// the wall clock: only the cluster's first leader knew the offset between the two.
func toTime(at time.Duration) time.Time { return time.Unix(0, int64(at)) }

func readTime(r fieldReader) time.Time {
	return toTime(time.Duration(min(r.Uvarint(), math.MaxInt64)))
}
