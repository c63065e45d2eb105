package gateway

import (
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/gateway/httpmsg"
	"github.com/cohortd/cohort/internal/gateway/spool"
)

// stream is the ResponseWriter of a request of HTTP/2. It shares its connection with others, so what conn does for a
// connection is done for the stream: the client must take some bytes before long.
type stream struct {
	http.ResponseWriter
	control *http.ResponseController
	timeout time.Duration
	headed  bool
	body    *spool.Body // nil: the request has none
}

func newStream(w http.ResponseWriter, r *http.Request, timeout time.Duration, received *atomic.Uint64) *stream {
	if r.ContentLength >= 0 && r.Header["Content-Length"] != nil { // net/http leaves it there when nothing comes, or two were sent
		r.Header["Content-Length"] = []string{strconv.FormatInt(r.ContentLength, 10)}
	}
	s := &stream{ResponseWriter: w, control: http.NewResponseController(w), timeout: timeout}
	if r.Body != nil && r.Body != http.NoBody {
		s.body = &spool.Body{ReadCloser: r.Body, Control: s.control, Timeout: timeout, Received: received, HTTP2: true}
		r.Body = s.body
	}
	return s
}

// end is told that the handler has returned. What is left of the answer has its time, too.
func (s *stream) end() {
	if s.body != nil {
		s.body.Finish()
	}
	if !s.headed {
		s.WriteHeader(http.StatusOK)
	}
	s.control.SetWriteDeadline(time.Now().Add(s.timeout))
}

// WriteHeader leaves out what HTTP/1 says of connections. net/http would end the whole connection for Connection: close.
func (s *stream) WriteHeader(status int) {
	s.headed = s.headed || status >= http.StatusOK
	for _, name := range httpmsg.HopByHop {
		if name != "Trailer" {
			delete(s.Header(), name)
		}
	}
	s.ResponseWriter.WriteHeader(status)
}

// streamPart is how much is written under one deadline.
const streamPart = 64 << 10

func (s *stream) Write(p []byte) (n int, err error) {
	if !s.headed {
		s.WriteHeader(http.StatusOK)
	}
	for {
		part := p[n:min(n+streamPart, len(p))]
		k, err := s.timed(func() (int, error) { return s.ResponseWriter.Write(part) })
		if n += k; err != nil || n == len(p) {
			return n, err
		}
	}
}

// FlushError is for http.ResponseController.
func (s *stream) FlushError() error {
	_, err := s.timed(func() (int, error) { return 0, s.control.Flush() })
	return err
}

// timed sets a deadline that ends the stream, and takes it away: between writes the client need not do anything.
func (s *stream) timed(write func() (int, error)) (int, error) {
	s.control.SetWriteDeadline(time.Now().Add(s.timeout))
	defer s.control.SetWriteDeadline(time.Time{})
	return write()
}

// Unwrap is for http.ResponseController.
func (s *stream) Unwrap() http.ResponseWriter { return s.ResponseWriter }
