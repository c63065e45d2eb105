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

// Some HTTP servers take a body in chunks for an empty one. So one whose length nobody told is read and measured before
// the server is asked, if it is short and comes soon. Any other goes on in chunks, with what was read of it first.

const MaxReadAhead = 1 << 20 // of one body

// measure tells the length of a short body.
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
	r.HTTP = r.HTTP.WithContext(r.Context()) // the server has its own, with the client's body
	r.HTTP.Body, r.HTTP.ContentLength = io.NopCloser(bytes.NewReader(all)), int64(len(all))
	if len(all) == 0 {
		r.HTTP.Body = http.NoBody
	}
	r.AddVar("CONTENT_LENGTH", fmt.Sprint(len(all)))
	return nil
}

// isTalk says that client and server speak in turns, each within one body.
func isTalk(r *router.Request) bool {
	kind, _ := r.Var("CONTENT_TYPE")
	kind = strings.ToLower(kind)
	return strings.HasPrefix(kind, "application/grpc") || strings.HasPrefix(kind, "application/connect+")
}

// ahead is what was read of a body before anybody asked for it.
type ahead struct {
	start   bytes.Buffer
	piece   []byte   // for the next read
	late    *reading // the last one, where it was not waited for; nil: it was
	taken   bool     // Read has had what that brought
	release func()   // nil: there is nothing to give back
}

// reading is a read that goes on beside who has begun it.
type reading struct {
	done chan struct{} // closed when the rest is there
	n    int
	err  error
}

// readAhead says whether it has read all of the body.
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

// enter takes a place in room, unless it has one.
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

// Read gives what was read ahead first.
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
			return 0, a.late.err // else the next read has it again
		}
	}
	if a.start.Len() > 0 {
		return a.start.Read(p)
	}
	return b.receive(p)
}

// settle is for the end of the request: what it has begun to read ends with it. Somebody else may be in Read still, and ends, too.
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
