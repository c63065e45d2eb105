package static

import (
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/cohortd/cohort/router"
)

// serving is one file on its way to one client: what its head says, and which bytes go.
type serving struct {
	file     *stored
	request  *router.Request
	plain    place  // of the file that was asked for; what goes may be its compressed neighbour
	varies   bool   // it may have such a neighbour
	kind     string // Content-Type; empty: unknown, and not told
	encoding string // Content-Encoding of a compressed neighbour
	tag      string // its ETag
}

// serveFile answers with a file as RFC 9110 has it: conditions first, then ranges. The body does not pass the
// filters.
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

// head writes what all answers about the file have in common.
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

// condition looks at If-Match and its kin in the order of RFC 9110, 13.2.2. The status is 200, 304 or 412.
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

// field is a header of the request as the client sent it.
func field(r *router.Request, name string) (value string, ok bool) {
	lines, ok := r.HTTP.Header[name]
	if len(lines) == 1 {
		return lines[0], true
	}
	return strings.Join(lines, ", "), ok
}

// matchesTag says whether a list of entity tags has the tag. A weak one is not equal in a strong comparison.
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

// delegate leaves it to the server in front to send the file.
func (s *serving) delegate(mode string) {
	head := s.request.Header()
	if mode == modeNginx {
		head.Set("X-Accel-Redirect", s.file.at.path())
	} else {
		head.Set("X-Sendfile", s.file.at.path())
	}
}

// sendAll gives the file to the client.
func (s *serving) sendAll() {
	if s.file.data != nil && s.request.HTTP.Method != http.MethodHead {
		s.request.Whole(s.file.data)
		return
	}
	s.send(span{0, s.file.info.Size()})
}

// send gives a span of the file to the client.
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
		r.Write(s.file.data[part.from : part.from+part.length]) // the client is gone; there is nobody to tell
		return
	}
	if _, err := s.file.open.Seek(part.from, io.SeekStart); err != nil {
		r.Abort(err)
		return
	}
	n, err := r.ReadFrom(&io.LimitedReader{R: s.file.open, N: part.length})
	if err == nil && n < part.length && !r.Dropped() {
		r.Abort(io.ErrUnexpectedEOF) // it became shorter meanwhile
	}
}
