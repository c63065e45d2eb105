package static

import (
	"fmt"
	"net/http"
	"time"

	"github.com/cohortd/cohort/router"
)

// Values of Expires.Option. Each selects what Expires.Pattern is matched against.
const (
	expiresFile     = "static-expires"           // regular expression on the file path
	expiresURI      = "static-expires-uri"       // regular expression on REQUEST_URI
	expiresPathInfo = "static-expires-path-info" // regular expression on PATH_INFO
	expiresType     = "static-expires-type"      // exact content type
)

// Expires is a rule that adds an Expires header to matching files. The first matching rule applies.
type Expires struct {
	Option  string // option name, without the -mtime suffix
	Pattern string
	Seconds int
	Mtime   bool // count Seconds from the file's modification time instead of from now
	Where   string
}

// expiresRule is an Expires with its pattern compiled.
type expiresRule struct {
	Expires
	match func(string) bool
}

func (e Expires) compile() (expiresRule, error) {
	x := expiresRule{Expires: e}
	var err error
	switch e.Option {
	case expiresType:
		x.match = func(contentType string) bool { return contentType == e.Pattern }
	case expiresFile, expiresURI, expiresPathInfo:
		x.match, err = router.CompileRegexp(e.Pattern)
		if err != nil {
			err = fmt.Errorf("%s: %w", e.Where, err)
		}
	default:
		err = fmt.Errorf("%s: unknown expires option %q", e.Where, e.Option)
	}
	return x, err
}

func (srv *Server) setExpires(response *fileResponse, header http.Header) {
	for i := range srv.cfg.expires {
		x := &srv.cfg.expires[i]
		if !x.match(response.subject(x.Option)) {
			continue
		}
		from := srv.cache.now()
		if x.Mtime {
			from = response.file.info.ModTime()
		}
		header["Expires"] = []string{from.Add(time.Duration(x.Seconds) * time.Second).UTC().Format(http.TimeFormat)}
		return
	}
}

func (f *fileResponse) subject(of string) string {
	switch of {
	case expiresURI:
		return f.request.HTTP.RequestURI
	case expiresPathInfo:
		return f.request.OriginalPath()
	case expiresType:
		return f.contentType
	}
	return f.requested.path()
}
