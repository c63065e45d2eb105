package static

import (
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/cohortd/cohort/router"
)

// fileResponse is the state of serving one file to one client.
type fileResponse struct {
	file        *fileEntry
	request     *router.Request
	requested   fileLocation // the requested file; a precompressed variant may be sent instead
	varies      bool         // the file may have precompressed variants
	contentType string       // Content-Type; omitted if empty
	encoding    string       // Content-Encoding of the selected variant
	etag        string       // ETag of the file that is sent
}

// serveFile responds with a file, evaluating preconditions and then ranges as RFC 9110 requires. The body bypasses
// response transformations.
func (srv *Server) serveFile(r *router.Request, file *fileEntry) {
	r.Source = router.SourceFile
	s := fileResponse{file: file, request: r, requested: file.location, contentType: srv.contentType(file), etag: file.etag}
	s.varies = srv.cfg.mayHaveVariants(s.requested)
	if s.varies {
		srv.pickVariant(&s)
	}
	defer s.file.close()
	status := s.checkPreconditions()
	var parts []byteRange
	if status == http.StatusOK && !srv.cfg.IgnoreRange {
		parts, status = s.requestedRanges()
	}
	r.StartResponse(status, "")
	s.setHeaders(srv, status)
	switch {
	case status == http.StatusNotModified:
		r.BypassFilters()
	case status == http.StatusPreconditionFailed:
		r.Header().Del("Content-Length")
	case status == http.StatusRequestedRangeNotSatisfiable:
		s.setUnsatisfiable()
	case srv.cfg.Mode != "":
		s.delegateToProxy(srv.cfg.Mode)
	case status == http.StatusPartialContent:
		s.sendRanges(parts)
	default:
		r.Header()["Content-Length"] = s.file.lengthHeader
		s.sendAll()
	}
}

// setHeaders sets the headers that all responses for the file share.
func (s *fileResponse) setHeaders(srv *Server, status int) {
	header := s.request.Header()
	if s.encoding != "" {
		header["Content-Encoding"] = []string{s.encoding}
		header["Etag"] = []string{s.etag}
	} else {
		header["Etag"] = s.file.etagHeader
	}
	if s.varies {
		header["Vary"] = acceptEncoding
	}
	if s.contentType != "" && status != http.StatusNotModified {
		header["Content-Type"] = srv.contentTypeHeader(s.contentType)
	}
	if !srv.cfg.IgnoreRange {
		header["Accept-Ranges"] = bytesUnit
	}
	header["Last-Modified"] = s.file.modifiedHeader
	s.file.setSandbox(header)
	srv.setExpires(s, header)
}

var (
	acceptEncoding = []string{"Accept-Encoding"}
	bytesUnit      = []string{"bytes"}
)

// checkPreconditions evaluates the conditional request headers in the order of RFC 9110, section 13.2.2. It returns
// status 200, 304 or 412.
func (s *fileResponse) checkPreconditions() int {
	r := s.request
	modified := s.file.info.ModTime().Truncate(time.Second)
	if list, ok := requestHeader(r, "If-Match"); ok {
		if !matchesETag(list, s.etag, true) {
			return http.StatusPreconditionFailed
		}
	} else if date, ok := requestHeader(r, "If-Unmodified-Since"); ok {
		if t, err := http.ParseTime(date); err == nil && modified.After(t) {
			return http.StatusPreconditionFailed
		}
	}
	if list, ok := requestHeader(r, "If-None-Match"); ok {
		if matchesETag(list, s.etag, false) {
			return http.StatusNotModified
		}
	} else if date, ok := requestHeader(r, "If-Modified-Since"); ok {
		if t, err := http.ParseTime(date); err == nil && !modified.After(t) {
			return http.StatusNotModified
		}
	}
	return http.StatusOK
}

// requestHeader returns a header as the client sent it, with multiple lines joined by commas.
func requestHeader(r *router.Request, name string) (value string, ok bool) {
	lines, ok := r.HTTP.Header[name]
	if len(lines) == 1 {
		return lines[0], true
	}
	return strings.Join(lines, ", "), ok
}

// matchesETag reports whether a list of entity tags contains tag. In a strong comparison, a weak tag never matches.
func matchesETag(list, tag string, strong bool) bool {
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
func (s *fileResponse) delegateToProxy(mode string) {
	header := s.request.Header()
	if mode == modeNginx {
		header.Set("X-Accel-Redirect", s.file.location.path())
	} else {
		header.Set("X-Sendfile", s.file.location.path())
	}
}

// sendAll sends the whole file.
func (s *fileResponse) sendAll() {
	if s.file.data != nil && s.request.HTTP.Method != http.MethodHead {
		s.request.WriteFullBody(s.file.data)
		return
	}
	s.send(byteRange{0, s.file.info.Size()})
}

// send sends one range of the file, bypassing response transformations.
func (s *fileResponse) send(part byteRange) {
	s.request.BypassFilters()
	s.copy(part)
}

func (s *fileResponse) copy(part byteRange) {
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
	if err == nil && n < part.length && !r.OutputDiscarded() {
		r.Abort(io.ErrUnexpectedEOF) // the file was truncated while it was being sent
	}
}
