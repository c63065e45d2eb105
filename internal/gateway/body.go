package gateway

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/router"
)

// timedBody is the body of a request, from a client that must not stop in the middle of it for longer than
// timeout.
type timedBody struct {
	io.ReadCloser
	control  *http.ResponseController
	timeout  time.Duration
	received *atomic.Uint64 // bytes of all bodies on an address
	stream   bool           // of HTTP/2, where a deadline that passes ends the body, also while nobody reads
	ahead    *ahead         // nil: nothing was read before a server was asked

	mu     sync.Mutex
	ended  bool
	all    bool      // it was read to its end
	duplex bool      // what is left of it is ours to deal with
	until  time.Time // the request's deadline; zero: none
	asks   bool      // the client sends it once it is told to; net/http, which knows only its own body, would wait for it
}

// Until is the deadline of the request, from now on.
func (b *timedBody) Until(t time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.until = t
}

// overlap lets the answer begin before all of the body is read, and be read further. net/http then leaves what
// is left unread where the next request would begin.
func (b *timedBody) overlap() {
	if b.control.EnableFullDuplex() == nil {
		b.duplex = true
	}
}

// unread says that the connection cannot go on, since the rest of the body stands in the way.
func (b *timedBody) unread() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return (b.duplex || b.asks) && !b.all
}

var errBodyEnded = errors.New("the request is over")

// receive reads what comes from the client.
func (b *timedBody) receive(p []byte) (int, error) {
	b.mu.Lock()
	if b.ended {
		b.mu.Unlock()
		return 0, errBodyEnded
	}
	deadline := time.Now().Add(b.timeout) // a connection without deadlines waits for ever
	if !b.until.IsZero() && b.until.Before(deadline) {
		deadline = b.until
	}
	b.control.SetReadDeadline(deadline)
	b.mu.Unlock()
	n, err := b.ReadCloser.Read(p)
	b.received.Add(uint64(n))
	b.mu.Lock()
	defer b.mu.Unlock()
	b.all = b.all || errors.Is(err, io.EOF)
	if b.all || b.stream && !b.ended {
		b.control.SetReadDeadline(time.Time{}) // the connection may wait for its next request
	}
	return n, err
}

// cancel ends a Read that waits for the client, and all later ones.
func (b *timedBody) cancel() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ended = true
	if !b.all {
		b.control.SetReadDeadline(time.Unix(1, 0))
	}
}

// load is the body of a request on its way to a backend that wants to know its length first.
type load struct {
	io.Reader
	length int64
	close  func()
	cancel func()
}

const (
	inMemory  = 64 << 10        // of a body whose length nobody told; the rest goes to a file
	mostSpool = 1 << 30         // of all such files together, unless limit-post lets a single body have more
	slower    = time.Second     // without so much as inMemory
	stalled   = 5 * time.Second // the same
)

// spool is the room for bodies whose length nobody told. All requests share it: the disk is everybody's, or it is memory.
type spool struct {
	limit int64 // of one body
	most  int64 // of all that are there

	mu     sync.Mutex
	taken  int64
	coming []*spooled // that are not complete
}

func newSpool(limit int64) *spool {
	return &spool{limit: orElse(limit, mostSpool), most: max(limit, mostSpool) + 1} // the byte that makes one too long
}

// errNoRoom says that other requests have filled the spool.
var errNoRoom = errors.New("the bodies that are kept until their length is known take too much room together; a greater limit-post gives them more")

// errOutpaced is for a client that holds room which a quicker one can use.
var errOutpaced = &router.Error{Status: http.StatusRequestTimeout, Err: errors.New("the body came so slowly that its room was given to another one")}

// spooled is a body in a file without a name.
type spooled struct {
	spool  *spool
	file   *os.File
	cancel func() // ends a Read that waits for the client

	// These are the spool's, under its mutex.
	size  int64
	noted int64     // the size at grown
	grown time.Time // when it had got another inMemory
	ended bool      // it had to make room
}

// begin has room for a body that comes.
func (s *spool) begin(file *os.File, cancel func()) *spooled {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := &spooled{spool: s, file: file, cancel: cancel, grown: time.Now()}
	s.coming = append(s.coming, b)
	return b
}

// take gives b room for n more bytes. Where there is none, slow is who has lost its own: it is to be canceled, and then b may
// ask again.
func (s *spool) take(b *spooled, n int64) (slow *spooled, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if b.ended {
		return nil, errOutpaced
	}
	if s.taken+n > s.most {
		if slow = s.slowest(b, now); slow == b {
			return nil, &router.Error{Status: http.StatusServiceUnavailable, RetryAfter: time.Second, Err: errNoRoom}
		}
		slow.ended = true
		s.free(slow)
		return slow, nil
	}
	s.taken += n
	b.size += n
	if b.size-b.noted >= inMemory {
		b.noted, b.grown = b.size, now
	}
	return nil, nil
}

// slowest is who has to leave where b finds no room: who has got least lately, so that nobody can keep others out by
// sending a byte now and then. A large body that comes quickly must not end all the small ones that are slower, unless they stall.
func (s *spool) slowest(b *spooled, now time.Time) *spooled {
	slow := b
	for _, o := range s.coming {
		quiet := now.Sub(o.grown)
		if (quiet > stalled || quiet > slower && o.size > b.size) && o.grown.Before(slow.grown) {
			slow = o
		}
	}
	return slow
}

// free takes b out of a locked spool.
func (s *spool) free(b *spooled) {
	s.arrived(b)
	s.taken -= b.size
	b.size = 0
}

// arrived says of a locked spool that b need not come any more: it keeps its room.
func (s *spool) arrived(b *spooled) {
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

// loadOf is the request's body, and its length. A client that sends it in chunks is waited for until the end, and so
// is a small body: nobody who has only a few workers is to spend one on a slow client, and who answers early does not stop it.
func loadOf(r *router.Request, s *spool) (*load, error) {
	body := r.HTTP.Body
	l := &load{Reader: body, length: r.HTTP.ContentLength, close: func() {}, cancel: func() {}}
	if timed, ok := body.(*timedBody); ok {
		l.cancel = timed.cancel
	}
	if body == nil || body == http.NoBody || l.length == 0 {
		l.Reader, l.length = bytes.NewReader(nil), 0
		return l, nil
	}
	if l.length > inMemory {
		if timed, ok := body.(*timedBody); ok {
			timed.overlap()
		}
		return l, nil
	}
	if l.length > 0 {
		small := make([]byte, l.length)
		if _, err := io.ReadFull(body, small); err != nil {
			return nil, bodyError(err)
		}
		l.Reader = bytes.NewReader(small)
		return l, nil
	}
	if err := l.keep(body, s); err != nil {
		return nil, err
	}
	r.AddVar("CONTENT_LENGTH", fmt.Sprint(l.length))
	return l, nil
}

// keep reads the body until its end, into memory or the spool.
func (l *load) keep(body io.Reader, s *spool) error {
	var start bytes.Buffer
	n, err := io.CopyN(&start, body, inMemory)
	if errors.Is(err, io.EOF) {
		l.Reader, l.length = bytes.NewReader(start.Bytes()), n
		return nil
	}
	if err != nil {
		return bodyError(err)
	}
	file, err := os.CreateTemp("", "cohort-body-*")
	if err != nil {
		return fmt.Errorf("keep the request's body: %w", err)
	}
	os.Remove(file.Name()) // it lives as long as it is open
	kept := s.begin(file, l.cancel)
	l.length, err = io.Copy(kept, io.MultiReader(&start, io.LimitReader(body, s.limit+1-n)))
	if err == nil && l.length > s.limit {
		err = &http.MaxBytesError{Limit: s.limit}
	}
	if err = kept.end(err); err == nil {
		_, err = file.Seek(0, io.SeekStart)
	}
	if err != nil {
		kept.close()
		return bodyError(err)
	}
	l.Reader, l.close = file, kept.close
	return nil
}
