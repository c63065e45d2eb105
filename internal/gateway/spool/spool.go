// Package spool reads and buffers request bodies.
//
// A [Body] enforces read timeouts on the client. A [Spool] determines the length of a chunked body by buffering it in
// memory or in a temporary file, because uwsgi, FastCGI, SCGI and CGI need the length before the first byte. The result
// is a [Payload].
package spool

import (
	"cmp"
	"errors"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/router"
)

const (
	MaxInMemory = 64 << 10        // of a body whose length nobody told; the rest goes to a file
	mostSpool   = 1 << 30         // of all such files together, unless limit-post lets a single body have more
	SlowAfter   = time.Second     // without so much as inMemory
	stalled     = 5 * time.Second // the same
)

// spool is the room for bodies whose length nobody told. All requests share it: the disk is everybody's, or it is memory.
type Spool struct {
	limit    int64 // of one body
	Capacity int64 // of all that are there

	readAheadSlots   chan struct{} // has a place for each that is longer than inMemory
	ReadAheadTimeout time.Duration // for all of one: its client may send the rest only when it has seen some of the answer

	mu     sync.Mutex
	taken  int64
	coming []*spooled // that are not complete
}

// New returns an empty Spool. limit is the max size of one body in bytes; 0 means 1 GiB.
func New(limit int64) *Spool {
	return &Spool{
		limit:            cmp.Or(limit, mostSpool),
		Capacity:         max(limit, mostSpool) + 1, // the byte that makes one too long
		readAheadSlots:   make(chan struct{}, 256),
		ReadAheadTimeout: 5 * time.Second,
	}
}

// errNoRoom says that other requests have filled the spool.
var ErrFull = errors.New("the bodies that are kept until their length is known take too much room together; a greater limit-post gives them more")

// errOutpaced is for a client that holds room which a quicker one can use.
var errOutpaced = &router.Error{Status: http.StatusRequestTimeout, Err: errors.New("the body came so slowly that its room was given to another one")}

// spooled is a body in a file without a name.
type spooled struct {
	spool  *Spool
	file   *os.File
	cancel func() // ends a Read that waits for the client

	// These are the spool's, under its mutex.
	size  int64
	noted int64     // the size at grown
	grown time.Time // when it had got another inMemory
	ended bool      // it had to make room
}

// begin has room for a body that comes.
func (s *Spool) begin(file *os.File, cancel func()) *spooled {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := &spooled{spool: s, file: file, cancel: cancel, grown: time.Now()}
	s.coming = append(s.coming, b)
	return b
}

// take gives b room for n more bytes. Where there is none, slow is who has lost its own: it is to be canceled, and then b may
// ask again.
func (s *Spool) take(b *spooled, n int64) (slow *spooled, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if b.ended {
		return nil, errOutpaced
	}
	if s.taken+n > s.Capacity {
		if slow = s.slowest(b, now); slow == b {
			return nil, &router.Error{Status: http.StatusServiceUnavailable, RetryAfter: time.Second, Err: ErrFull}
		}
		slow.ended = true
		s.free(slow)
		return slow, nil
	}
	s.taken += n
	b.size += n
	if b.size-b.noted >= MaxInMemory {
		b.noted, b.grown = b.size, now
	}
	return nil, nil
}

// slowest is who has to leave where b finds no room: who has got least lately, so that nobody can keep others out by
// sending a byte now and then. A large body that comes quickly must not end all the small ones that are slower, unless they stall.
func (s *Spool) slowest(b *spooled, now time.Time) *spooled {
	slow := b
	for _, o := range s.coming {
		quiet := now.Sub(o.grown)
		if (quiet > stalled || quiet > SlowAfter && o.size > b.size) && o.grown.Before(slow.grown) {
			slow = o
		}
	}
	return slow
}

// free takes b out of a locked spool.
func (s *Spool) free(b *spooled) {
	s.arrived(b)
	s.taken -= b.size
	b.size = 0
}

// arrived says of a locked spool that b need not come any more: it keeps its room.
func (s *Spool) arrived(b *spooled) {
	s.coming = slices.DeleteFunc(s.coming, func(o *spooled) bool { return o == b })
}

func (b *spooled) Write(p []byte) (int, error) {
	for {
		slow, err := b.spool.take(b, int64(len(p)))
		if err != nil {
			return 0, err
		}
		if slow == nil {
			return b.file.Write(p)
		}
		slow.cancel()
	}
}

// end is told what came of reading the body, and says what comes of the request.
func (b *spooled) end(err error) error {
	b.spool.mu.Lock()
	defer b.spool.mu.Unlock()
	b.spool.arrived(b)
	if b.ended {
		return errOutpaced
	}
	return err
}

func (b *spooled) close() {
	b.file.Close()
	b.spool.mu.Lock()
	defer b.spool.mu.Unlock()
	b.spool.free(b)
}

// Usage returns the number of bytes in temporary files and the number of read-ahead slots in use.
func (s *Spool) Usage() (fileBytes int64, readAheadSlots int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.taken, len(s.readAheadSlots)
}
