package gateway

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/textproto"
	"strings"
	"sync"

	"github.com/cohortd/cohort/router"
)

// hopByHop are the headers that concern one connection only (RFC 9110, 7.6.1).
var hopByHop = []string{"Connection", "Keep-Alive", "Proxy-Connection", "Te", "Trailer", "Transfer-Encoding", "Upgrade"}

// relay gives a backend's answer to the client, piece by piece. rest is where the body comes from.
func relay(r *router.Request, status int, phrase string, head http.Header, rest io.Reader, length int64) error {
	dropHopByHop(head)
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

func dropHopByHop(head http.Header) {
	for _, line := range head["Connection"] {
		for name := range strings.SplitSeq(line, ",") {
			delete(head, textproto.CanonicalMIMEHeaderKey(strings.TrimSpace(name)))
		}
	}
	for _, name := range hopByHop {
		delete(head, name)
	}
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

// readAnswer reads the head of an HTTP answer, and passes over those that only say that one will come.
func readAnswer(in *bufio.Reader, method string) (*http.Response, error) {
	for {
		resp, err := http.ReadResponse(in, &http.Request{Method: method})
		if err != nil {
			return nil, err
		}
		if resp.StatusCode >= 200 || resp.StatusCode == http.StatusSwitchingProtocols {
			return resp, nil
		}
		if resp.StatusCode < 100 {
			return nil, fmt.Errorf("its status is %d", resp.StatusCode)
		}
	}
}

// phrase is what stands behind the status.
func phrase(resp *http.Response) string {
	_, text, _ := strings.Cut(resp.Status, " ")
	return text
}

// relayScript relays the answer of a script, whose end is the end of rest, or its Content-Length.
func relayScript(r *router.Request, status int, phrase string, head http.Header, rest io.Reader) error {
	length := contentLength(head)
	if length >= 0 {
		rest = &exactly{r: rest, left: length}
	}
	return relay(r, status, phrase, head, rest, length)
}

// exactly reads as much as was promised; less is an error.
type exactly struct {
	r    io.Reader
	left int64
}

func (e *exactly) Read(p []byte) (int, error) {
	if e.left == 0 {
		return 0, io.EOF
	}
	n, err := e.r.Read(p[:min(int64(len(p)), e.left)])
	e.left -= int64(n)
	if errors.Is(err, io.EOF) && e.left > 0 {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}
