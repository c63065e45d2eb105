package webdav

import (
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/cohortd/cohort/internal/webdav/vobject"
)

// Names reserved for the server's own files in every directory. Clients can neither see nor modify them.
const (
	reservedPrefix = ".cohort-"
	tempPrefix     = reservedPrefix + "put-" // a file or directory that is being written or deleted
	oldPrefix      = reservedPrefix + "old-" // holds a resource while it is being replaced
	sidecarDir     = reservedPrefix + "dav"  // sidecar files with dead properties
	uidDir         = reservedPrefix + "uid"  // UID index of an address book
)

// root is the name of a share's top-level directory.
const root = "."

// maxSegments limits the number of segments in a request path.
const maxSegments = 128

// maxCopyDepth limits the depth of a copied tree, because each directory is opened by its full path from the root.
const maxCopyDepth = 8 * maxSegments

// cleanName converts the part of a decoded URL path after the mount prefix to a name relative to the share, and reports
// whether it had a trailing slash. Repeated slashes are collapsed. It rejects paths that the file system might
// interpret differently from a routing rule, such as those with dot segments.
func cleanName(rest string) (name string, slash bool, err error) {
	var segments []string
	for segment := range strings.SplitSeq(rest, "/") {
		switch {
		case segment == "":
			continue
		case segment == "." || segment == "..":
			return "", false, errStatusText(http.StatusBadRequest, "path must not contain . or .. segments")
		case strings.ContainsRune(segment, 0) || !utf8.ValidString(segment):
			return "", false, errStatusText(http.StatusBadRequest, "path must be valid UTF-8 without NUL bytes")
		case len(segment) > 255:
			return "", false, errStatus(http.StatusRequestURITooLong)
		}
		segments = append(segments, segment)
	}

	if len(segments) == 0 {
		return root, true, nil
	}
	if len(segments) > maxSegments {
		return "", false, errStatus(http.StatusRequestURITooLong)
	}
	return strings.Join(segments, "/"), strings.HasSuffix(rest, "/"), nil
}

// hasAmbiguousEncoding reports whether a raw URL path contains an encoded slash, an encoded NUL or a fragment. Servers
// and proxies disagree on what these mean.
func hasAmbiguousEncoding(raw string) bool {
	lower := strings.ToLower(raw)
	return strings.Contains(lower, "%2f") || strings.Contains(lower, "%00") || strings.Contains(lower, "#")
}

// isReserved reports whether a base name is reserved for the server's own files.
func isReserved(base string) bool {
	base = vobject.StripInvisible(base)
	return len(base) >= len(reservedPrefix) && strings.EqualFold(base[:len(reservedPrefix)], reservedPrefix)
}

// denied reports whether a path segment is reserved or denied by the configuration. Matching is case-sensitive unless
// the file system is known to ignore case. A read-only share is never probed, and there a pattern such as [A-Z]* must
// not deny everything.
func (d *davRequest) denied(segment string) bool {
	s := d.s
	normalize := func(text string) string { return text }
	if d.t.caseInsensitive {
		normalize = vobject.Fold
	}
	segment = normalize(segment)
	return isReserved(segment) || (s.cfg.Dotfiles == dotDeny && strings.HasPrefix(segment, ".")) ||
		slices.ContainsFunc(s.cfg.Deny, func(pattern OptionValue) bool {
			ok, _ := path.Match(normalize(pattern.Text), segment) // Config.Check validated the pattern
			return ok
		})
}

// deniedName reports whether any segment of name is denied.
func (d *davRequest) deniedName(name string) bool {
	if name == root {
		return false
	}
	for segment := range strings.SplitSeq(name, "/") {
		if d.denied(segment) {
			return true
		}
	}
	return false
}

// dirOf returns the name of the parent directory.
func dirOf(name string) string { return path.Dir(name) }

// join returns the name of base inside dir.
func join(dir, base string) string {
	if dir == root {
		return base
	}
	return dir + "/" + base
}

// inside reports whether name is a descendant of dir.
func inside(name, dir string) bool {
	return (dir == root && name != root) || strings.HasPrefix(name, dir+"/")
}

// appendHref appends the percent-encoded URL path of name, with a trailing slash for a collection.
func (m *mount) appendHref(b []byte, name string, collection bool) []byte {
	b = append(append(b, m.escaped...), '/')
	if name != root {
		b = appendEscaped(b, name)
		if collection {
			b = append(b, '/')
		}
	}
	return b
}

func (m *mount) href(name string, collection bool) string {
	return string(m.appendHref(nil, name, collection))
}

// appendEscaped appends a percent-encoded path (RFC 3986, section 3.3). The result needs no further escaping in XML or
// HTML.
func appendEscaped(b []byte, text string) []byte {
	const hexDigits = "0123456789ABCDEF"
	for i := range len(text) {
		c := text[i]
		switch {
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', strings.IndexByte("-._~/!$()*+,;=:@", c) >= 0:
			b = append(b, c)
		default:
			b = append(b, '%', hexDigits[c>>4], hexDigits[c&15])
		}
	}
	return b
}

// resolveURL resolves a URL or absolute path from a header or body to a mount and a name. The mount is nil if the URL
// is not in any share of this server.
func (d *davRequest) resolveURL(reference string) (m *mount, name string, slash bool, err error) {
	if strings.HasPrefix(reference, "//") {
		return nil, "", false, errStatus(http.StatusBadRequest)
	}

	u, err := url.Parse(reference)
	if err != nil || u.Fragment != "" || hasAmbiguousEncoding(u.EscapedPath()) || !strings.HasPrefix(u.Path, "/") {
		return nil, "", false, errStatusText(http.StatusBadRequest, "resource reference must be an absolute URL or an absolute path")
	}

	if d.onOtherHost(u) {
		return nil, "", false, nil
	}

	m, rest := d.s.mountOf(u.Path)
	if m == nil {
		return nil, "", false, nil
	}
	name, slash, err = cleanName(rest)
	return m, name, slash, err
}

// onOtherHost reports whether u names a host other than the one to which the request was sent.
func (d *davRequest) onOtherHost(u *url.URL) bool {
	return u.Host != "" && bareHost(u.Host) != bareHost(d.r.Host)
}

// bareHost lowercases a host and strips port 80 or 443. Both are ignored, because a reverse proxy may have terminated
// TLS.
func bareHost(host string) string {
	host = strings.ToLower(host)
	return strings.TrimSuffix(strings.TrimSuffix(host, ":80"), ":443")
}
