package static

import (
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/cohortd/cohort/router"
)

// fileResponse is the state of serving one file to one client.
type serving struct {
	file     *stored
	request  *router.Request
	plain    place  // the requested file; a precompressed variant may be sent instead
	varies   bool   // the file may have precompressed variants
	kind     string // Content-Type; omitted if empty
	encoding string // Content-Encoding of the selected variant
	tag      string // ETag of the file that is sent
}

// serveFile responds with a file, evaluating preconditions and then ranges as RFC 9110 requires. The body bypasses
// response transformations.
func (srv *Server) serveFile(r *router.Request, file *stored) {
	r.By = router.ByFile
	s := serving{file: file, request: r, plain: file.at, kind: srv.kindOf(file), tag: file.etag}
	if s.varies = srv.files.compressed(s.plain); s.varies {
		srv.pickVariant(&s)
	}
	defer s.file.close()
	status := s.condition()
	var parts []span
	if status == http.StatusOK && !srv.files.WholeFiles {
		parts, status = s.ranges()
	}
	r.Head(status, "")
	s.head(srv, status)
	switch {
	case status == http.StatusNotModified:
		r.Unfiltered()
	case status == http.StatusPreconditionFailed:
		r.Header().Del("Content-Length")
	case status == http.StatusRequestedRangeNotSatisfiable:
		s.unsatisfied()
	case srv.files.Mode != "":
		s.delegate(srv.files.Mode)
	case status == http.StatusPartialContent:
		s.sendParts(parts)
	default:
		r.Header()["Content-Length"] = s.file.lengthLine
		s.sendAll()
	}
}

// setHeaders sets the headers that all responses for the file share.
func (s *serving) head(srv *Server, status int) {
	head := s.request.Header()
	if s.encoding != "" {
		head["Content-Encoding"] = []string{s.encoding}
		head["Etag"] = []string{s.tag}
	} else {
		head["Etag"] = s.file.etagLine
	}
	if s.varies {
		head["Vary"] = acceptEncoding
	}
	if s.kind != "" && status != http.StatusNotModified {
		head["Content-Type"] = srv.kindLine(s.kind)
	}
	if !srv.files.WholeFiles {
		head["Accept-Ranges"] = bytesUnit
	}
	head["Last-Modified"] = s.file.modifiedLine
	srv.expires(s, head)
}

var (
	acceptEncoding = []string{"Accept-Encoding"}
	bytesUnit      = []string{"bytes"}
)

// checkPreconditions evaluates the conditional request headers in the order of RFC 9110, section 13.2.2. It returns
// status 200, 304 or 412.
func (s *serving) condition() int {
	r := s.request
	modified := s.file.info.ModTime().Truncate(time.Second)
	if list, ok := field(r, "If-Match"); ok {
		if !matchesTag(list, s.tag, true) {
			return http.StatusPreconditionFailed
		}
	} else if date, ok := field(r, "If-Unmodified-Since"); ok {
		if t, err := http.ParseTime(date); err == nil && modified.After(t) {
			return http.StatusPreconditionFailed
		}
	}
	if list, ok := field(r, "If-None-Match"); ok {
		if matchesTag(list, s.tag, false) {
			return http.StatusNotModified
		}
	} else if date, ok := field(r, "If-Modified-Since"); ok {
		if t, err := http.ParseTime(date); err == nil && !modified.After(t) {
			return http.StatusNotModified
		}
	}
	return http.StatusOK
}

// requestHeader returns a header as the client sent it, with multiple lines joined by commas.
func field(r *router.Request, name string) (value string, ok bool) {
	lines, ok := r.HTTP.Header[name]
	if len(lines) == 1 {
		return lines[0], true
	}
	return strings.Join(lines, ", "), ok
}

// matchesETag reports whether a list of entity tags contains tag. In a strong comparison, a weak tag never matches.
func matchesTag(list, tag string, strong bool) bool {
	for item := range strings.SplitSeq(list, ",") {
		item = strings.TrimSpace(item)
		if item == "*" {
			return true
		}
		bare, weak := strings.CutPrefix(item, "W/")
		if bare == tag && !(weak && strong) {
			return true
		}
	}
	return false
}

// delegateToProxy sets X-Accel-Redirect or X-Sendfile, so that the reverse proxy sends the file.
func (s *serving) delegate(mode string) {
	head := s.request.Header()
	if mode == modeNginx {
		head.Set("X-Accel-Redirect", s.file.at.path())
	} else {
		head.Set("X-Sendfile", s.file.at.path())
	}
}

// sendAll sends the whole file.
func (s *serving) sendAll() {
	if s.file.data != nil && s.request.HTTP.Method != http.MethodHead {
		s.request.Whole(s.file.data)
		return
	}
	s.send(span{0, s.file.info.Size()})
}

// send sends one range of the file, bypassing response transformations.
func (s *serving) send(part span) {
	s.request.Unfiltered()
	s.copy(part)
}

func (s *serving) copy(part span) {
	r := s.request
	if r.HTTP.Method == http.MethodHead {
		return
	}
	if s.file.data != nil {
		r.Write(s.file.data[part.from : part.from+part.length]) // a write error only means that the client disconnected
		return
	}
	if _, err := s.file.open.Seek(part.from, io.SeekStart); err != nil {
		r.Abort(err)
		return
	}
	n, err := r.ReadFrom(&io.LimitedReader{R: s.file.open, N: part.length})
	if err == nil && n < part.length && !r.Dropped() {
		r.Abort(io.ErrUnexpectedEOF) // the file was truncated while it was being sent
	}
}
