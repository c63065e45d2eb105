// Package op defines the binary encoding of raft log entries, of the operations (ops) in them, and of their results.
//
// The codec is written by hand because an op is encoded and decoded on every request; see the benchmarks. Clients batch
// ops into chunks, and the leader batches chunks into one log entry without decoding them:
//
//	entry  = level timestamp { length chunk }
//	chunk  = version length client first count { length op }
//	op     = defined by the state machine; the first byte is its kind
//
// Decoders accept untrusted input. They never panic and never allocate more than the length of the input. On failure,
// the caller is responsible for returning Invalid.
package op

import (
	"context"
	"time"
)

// Version is the first byte of chunks and result lists. Any change to the framing requires a new version.
const Version = 1

const (
	// MaxOp is the maximum size of an op in bytes: a 1 MiB value plus its key and other fields.
	MaxOp = 1<<20 + 8<<10
	// MaxChunk is the maximum size of a chunk in bytes. It is large enough for one op of size MaxOp.
	MaxChunk = MaxOp + 4<<10
	// MaxClientID is the maximum length in bytes of a client ID, and of a cluster ID.
	MaxClientID = 128
)

// Code is the status of an applied op. All replicas and all versions must produce the same code, so values are never
// reused.
type Code uint8

const (
	OK        Code = 0
	NotFound  Code = 1  // the key does not exist
	Exists    Code = 2  // the key already exists
	NoCache   Code = 3  // no cache with that name is defined
	TooLong   Code = 4  // the key is empty or longer than keysize
	TooBig    Code = 5  // the value is too long for blocksize or maxbytes, or empty where that is not allowed
	Full      Code = 6  // the cache has reached its item limit
	NotNumber Code = 7  // arithmetic on an item that is not a number
	Refused   Code = 8  // a precondition failed; nothing changed
	Invalid   Code = 9  // the op is malformed or unknown to this version
	Stale     Code = 10 // a retry too old for duplicate detection; it was not applied this time
)

func (c Code) String() string {
	names := [...]string{
		"ok", "not found", "exists", "no such cache", "key empty or too long", "value empty or too big",
		"full", "not a number", "refused", "invalid", "stale",
	}
	if int(c) < len(names) {
		return names[c]
	}
	return "unknown code"
}

// Result is the outcome of applying an op. It is identical on every replica.
type Result struct {
	Code  Code
	IsNum bool          // the item is a number; after a get, Bytes holds it in decimal
	Num   int64         // the item's value after an arithmetic op
	Bytes []byte        // the item's value, or another reply defined by the state machine
	TTL   time.Duration // after a get, the item's remaining lifetime; 0 means no expiry
}

// Resume continues to wait for the result of an op that has been sent, until ctx is done.
type Resume func(ctx context.Context) (Result, error)
