package static

import (
	"fmt"
	"net/http"
	"time"

	"github.com/cohortd/cohort/router"
)

// What the test of an Expires looks at.
const (
	expiresFile     = "static-expires"           // regular expression for the file's path
	expiresURI      = "static-expires-uri"       // for REQUEST_URI
	expiresPathInfo = "static-expires-path-info" // for PATH_INFO
	expiresType     = "static-expires-type"      // a content type
)

// Expires gives files an Expires line. The first one that fits counts.
type Expires struct {
	Of      string // name of the option, without -mtime
	Test    string
	Seconds int
	Mtime   bool // from the file's last change on, not from now
	Where   string
}

// expiry is an Expires, compiled.
type expiry struct {
	Expires
	match func(string) bool
}

func (e Expires) compile() (expiry, error) {
	x := expiry{Expires: e}
	var err error
	switch e.Of {
	case expiresType:
		x.match = func(kind string) bool { return kind == e.Test }
	case expiresFile, expiresURI, expiresPathInfo:
		if x.match, err = router.Expression(e.Test); err != nil {
			err = fmt.Errorf("%s: %w", e.Where, err)
		}
	default:
		err = fmt.Errorf("%s: files do not expire by %q", e.Where, e.Of)
	}
	return x, err
}

func (srv *Server) expires(s *serving, head http.Header) {
	for i := range srv.files.expires {
		x := &srv.files.expires[i]
		if !x.match(s.subject(x.Of)) {
			continue
		}
		from := srv.memory.now()
		if x.Mtime {
			from = s.file.info.ModTime()
		}
		head["Expires"] = []string{from.Add(time.Duration(x.Seconds) * time.Second).UTC().Format(http.TimeFormat)}
		return
	}
}

func (s *serving) subject(of string) string {
	switch of {
	case expiresURI:
		return s.request.HTTP.RequestURI
	case expiresPathInfo:
		return s.request.Asked()
	case expiresType:
		return s.kind
	}
	return s.plain.path()
}
