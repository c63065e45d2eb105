package spool

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/router"
)

// timedBody is the body of a request, from a client that must not stop in the middle of it for longer than
// timeout.
type Body struct {
	io.ReadCloser
	Control  *http.ResponseController
	Timeout  time.Duration
	Received *atomic.Uint64 // bytes of all bodies on an address
	HTTP2    bool           // of HTTP/2, where a deadline that passes ends the body, also while nobody reads
	ahead    *ahead         // nil: nothing was read before a server was asked

	mu             sync.Mutex
	ended          bool
	all            bool      // it was read to its end
	duplex         bool      // what is left of it is ours to deal with
	until          time.Time // the request's deadline; zero: none
	ExpectContinue bool      // the client sends it once it is told to; net/http, which knows only its own body, would wait for it
}

// Until is the deadline of the request, from now on.
func (b *Body) Until(t time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.until = t
}

// overlap lets the answer begin before all of the body is read, and be read further. net/http then leaves what
// is left unread where the next request would begin.
func (b *Body) EnableFullDuplex() {
	if b.Control.EnableFullDuplex() == nil {
		b.duplex = true
	}
}

// unread says that the connection cannot go on, since the rest of the body stands in the way.
func (b *Body) Unread() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return (b.duplex || b.ExpectContinue) && !b.all
}

var errBodyEnded = errors.New("the request is over")

// receive reads what comes from the client.
func (b *Body) receive(p []byte) (int, error) {
	b.mu.Lock()
	if b.ended {
		b.mu.Unlock()
		return 0, errBodyEnded
	}
	deadline := time.Now().Add(b.Timeout) // a connection without deadlines waits for ever
	if !b.until.IsZero() && b.until.Before(deadline) {
		deadline = b.until
	}
	b.Control.SetReadDeadline(deadline)
	b.mu.Unlock()
	n, err := b.ReadCloser.Read(p)
	b.Received.Add(uint64(n))
	b.mu.Lock()
	defer b.mu.Unlock()
	b.all = b.all || errors.Is(err, io.EOF)
	if b.all || b.HTTP2 && !b.ended {
		b.Control.SetReadDeadline(time.Time{}) // the connection may wait for its next request
	}
	return n, err
}

// cancel ends a Read that waits for the client, and all later ones.
func (b *Body) Cancel() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ended = true
	if !b.all {
		b.Control.SetReadDeadline(time.Unix(1, 0))
	}
}

// errBodyLate says that the client did not send its body in time.
var errBodyLate = errors.New("the client stopped in the middle of its request")

// bodyError is what the client did wrong while it sent its body.
func BodyError(err error) error {
	if IsTimeout(err) {
		return &router.Error{Status: http.StatusRequestTimeout, Err: fmt.Errorf("%w (%v)", errBodyLate, err)}
	}
	err = fmt.Errorf("read the request's body: %w", err)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		return &router.Error{Status: http.StatusBadRequest, Err: err}
	}
	return err
}

func IsTimeout(err error) bool {
	var t net.Error
	return errors.Is(err, os.ErrDeadlineExceeded) || errors.As(err, &t) && t.Timeout()
}
