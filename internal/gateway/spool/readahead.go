package spool

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/cohortd/cohort/router"
)

// Some HTTP servers treat a chunked request body as empty. The gateway therefore reads ahead: if a body of unknown
// length is short and arrives quickly, it is forwarded with a Content-Length. Any other body is forwarded chunked,
// starting with the bytes already read.

const MaxReadAhead = 1 << 20 // max bytes of one body that are read ahead

// Measure reads ahead in a chunked request body. If the body ends within MaxReadAhead bytes and ReadAheadTimeout,
// Measure replaces it with a buffered copy and sets the content length of the request.
func (s *Spool) Measure(r *router.Request) error {
	body, ok := r.HTTP.Body.(*Body)
	if !ok || r.HTTP.ContentLength >= 0 || body.ahead != nil || isTalk(r) {
		return nil
	}
	body.ahead = &ahead{piece: make([]byte, 8<<10)}
	whole, err := body.readAhead(s)
	if err != nil {
		return BodyError(err)
	}
	if !whole {
		return nil
	}
	all := body.ahead.start.Bytes()
	r.HTTP = r.HTTP.WithContext(r.Context()) // shallow copy: net/http keeps the original request and body
	r.HTTP.Body, r.HTTP.ContentLength = io.NopCloser(bytes.NewReader(all)), int64(len(all))
	if len(all) == 0 {
		r.HTTP.Body = http.NoBody
	}
	r.AddVar("CONTENT_LENGTH", fmt.Sprint(len(all)))
	return nil
}

// isStreamingRPC reports whether the request is a gRPC or Connect call. These can stream in both directions, so reading
// ahead would block them.
func isTalk(r *router.Request) bool {
	kind, _ := r.Var("CONTENT_TYPE")
	kind = strings.ToLower(kind)
	return strings.HasPrefix(kind, "application/grpc") || strings.HasPrefix(kind, "application/connect+")
}

// readAheadState holds the part of a body that was read before any consumer requested it.
type ahead struct {
	start   bytes.Buffer
	piece   []byte   // buffer for the next read
	late    *reading // read that was still in flight at the timeout, or nil
	taken   bool     // Read has consumed the result of pending
	release func()   // frees the read-ahead slot; nil if none is held
}

// pendingRead is a read from the client that runs in its own goroutine.
type reading struct {
	done chan struct{} // closed when n and err are set
	n    int
	err  error
}

// readAhead buffers the start of the body, and reports whether it reached EOF.
func (b *Body) readAhead(s *Spool) (whole bool, err error) {
	a := b.ahead
	enough := time.NewTimer(s.ReadAheadTimeout)
	defer enough.Stop()
	for a.start.Len() < MaxInMemory || a.start.Len() < MaxReadAhead && a.enter(s.readAheadSlots) {
		next := &reading{done: make(chan struct{})}
		go func() {
			defer close(next.done)
			next.n, next.err = b.receive(a.piece)
		}()
		select {
		case <-next.done:
			a.start.Write(a.piece[:next.n])
			if errors.Is(next.err, io.EOF) {
				return true, nil
			}
			if next.err != nil {
				return false, next.err
			}
		case <-enough.C:
			a.late = next
			b.EnableFullDuplex()
			return false, nil
		}
	}
	return false, nil
}

// acquireSlot takes a slot from the semaphore without blocking, unless a already holds one. It reports whether a holds
// a slot.
func (a *ahead) enter(room chan struct{}) bool {
	if a.release != nil {
		return true
	}
	select {
	case room <- struct{}{}:
		a.release = func() { <-room }
		return true
	default:
		return false
	}
}

// Read returns any bytes that were read ahead, and then reads from the client.
func (b *Body) Read(p []byte) (int, error) {
	a := b.ahead
	if a == nil {
		return b.receive(p)
	}
	if a.start.Len() == 0 && a.late != nil && !a.taken {
		<-a.late.done
		a.taken = true
		a.start.Write(a.piece[:a.late.n])
		if a.late.n == 0 {
			return 0, a.late.err // if there is data, the next read returns the error again
		}
	}
	if a.start.Len() > 0 {
		return a.start.Read(p)
	}
	return b.receive(p)
}

// Finish must be called when the request is done. It stops a pending read-ahead and frees its slot. A concurrent Read
// that waits for the read-ahead returns too.
func (b *Body) Finish() {
	a := b.ahead
	if a == nil {
		return
	}
	if a.late != nil {
		select {
		case <-a.late.done:
		default:
			b.Cancel()
			<-a.late.done
		}
	}
	if a.release != nil {
		a.release()
	}
}
