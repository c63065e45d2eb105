// Package relay copies the response of an upstream or a CGI script to the client, and maps their failures to HTTP
// status codes. It is shared by packages proxy and cgi.
package relay

import (
	"bufio"
	"errors"
	"io"
	"net/http"
	"sync"

	"github.com/cohortd/cohort/internal/gateway/httpmsg"
	"github.com/cohortd/cohort/router"
)

// relay gives a backend's answer to the client, piece by piece. rest is where the body comes from.
func Response(r *router.Request, status int, phrase string, head http.Header, rest io.Reader, length int64) error {
	httpmsg.DropHopByHop(head)
	r.Head(status, phrase)
	own := r.Header()
	for name, lines := range head {
		own[name] = lines
	}
	if r.HTTP.Method == http.MethodHead || status == http.StatusNoContent || status == http.StatusNotModified {
		return nil
	}
	// Other statuses have no body, as a rule, and keep their Content-Length: 0. HTTP/1.0 has to be told a length where there is one.
	if length < 0 && status < http.StatusMultipleChoices && r.HTTP.ProtoAtLeast(1, 1) && !hasCome(rest) {
		r.Flush() // an event stream opens with its head, long before there is an event
	}
	return pump(r, rest, length < 0)
}

// hasCome says that some of a script's body came with its head, and can leave with it.
func hasCome(body io.Reader) bool {
	in, ok := body.(*bufio.Reader)
	return ok && in.Buffered() > 0
}

var copyBuffers = sync.Pool{New: func() any { b := make([]byte, 32<<10); return &b }}

// pump copies a body. When nobody knows its end, it may be a stream of events: each piece is sent at once.
// The error is that of reading; a client that is gone ends it without one.
func pump(r *router.Request, src io.Reader, stream bool) error {
	buf := copyBuffers.Get().(*[]byte)
	defer copyBuffers.Put(buf)
	for !r.Dropped() {
		n, err := src.Read(*buf)
		if n > 0 {
			if _, err := r.Write((*buf)[:n]); err != nil {
				return nil
			}
			if stream && err == nil {
				r.Flush()
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}
