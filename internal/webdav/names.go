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

// Names that a share keeps for itself, in every directory. No client sees or touches them.
const (
	reserved   = ".cohort-"
	tempPrefix = reserved + "put-" // what is being written or deleted
	oldPrefix  = reserved + "old-" // a directory with what is being replaced, until that is done
	sidecarDir = reserved + "dav"  // dead properties that are nowhere else
	uidDir     = reserved + "uid"  // in a book: which entry has which UID
)

// root is the name of a share's top.
const root = "."

// mostSegments bounds how deep a client can build at once.
const mostSegments = 128

// deepest bounds how deep a copy goes: every directory of a tree is opened from the top.
const deepest = 8 * mostSegments

// cleanName makes a name below a share of the rest of a decoded path. It says whether that ended in a slash.
// Two slashes count as one. What could mean something else to a file system than to a rule that looked at the
// path is refused.
func cleanName(rest string) (name string, slash bool, err error) {
	var segments []string
	for segment := range strings.SplitSeq(rest, "/") {
		switch {
		case segment == "":
			continue
		case segment == "." || segment == "..":
			return "", false, failText(http.StatusBadRequest, "a path may not have . or .. in it")
		case strings.ContainsRune(segment, 0) || !utf8.ValidString(segment):
			return "", false, failText(http.StatusBadRequest, "a path is UTF-8 without zero bytes")
		case len(segment) > 255:
			return "", false, fail(http.StatusRequestURITooLong)
		}
		segments = append(segments, segment)
	}
	if len(segments) == 0 {
		return root, true, nil
	}
	if len(segments) > mostSegments {
		return "", false, fail(http.StatusRequestURITooLong)
	}
	return strings.Join(segments, "/"), strings.HasSuffix(rest, "/"), nil
}

// encodedTrap says whether a path, as a client encodes it, has a slash, a zero byte or a fragment where
// programs differ in what they see.
func encodedTrap(raw string) bool {
	lower := strings.ToLower(raw)
	return strings.Contains(lower, "%2f") || strings.Contains(lower, "%00") || strings.Contains(lower, "#")
}

// kept says whether the last segment of a name is the share's own.
func kept(base string) bool {
	base = vobject.Visible(base)
	return len(base) >= len(reserved) && strings.EqualFold(base[:len(reserved)], reserved)
}

// denied says whether a segment is one that the configuration keeps from clients. Case counts where nobody knows better, as in
// a share that is never written to: there [A-Z]* must not deny everything.
func (c *call) denied(segment string) bool {
	s, spelt := c.s, func(text string) string { return text }
	if c.t.fold {
		spelt = vobject.Fold
	}
	segment = spelt(segment)
	return kept(segment) || s.cfg.Dotfiles == dotDeny && strings.HasPrefix(segment, ".") ||
		slices.ContainsFunc(s.cfg.Deny, func(pattern Line) bool {
			ok, _ := path.Match(spelt(pattern.Text), segment) // Check looked at the pattern
			return ok
		})
}

// deniedName is denied for any of a name's segments.
func (c *call) deniedName(name string) bool {
	if name == root {
		return false
	}
	for segment := range strings.SplitSeq(name, "/") {
		if c.denied(segment) {
			return true
		}
	}
	return false
}

// dirOf is the name of the directory around.
func dirOf(name string) string { return path.Dir(name) }

// join is a name in a directory.
func join(dir, base string) string {
	if dir == root {
		return base
	}
	return dir + "/" + base
}

// inside says whether a name lies below another one.
func inside(name, dir string) bool {
	return dir == root && name != root || strings.HasPrefix(name, dir+"/")
}

// appendHref adds the path of a name, encoded, with a slash behind collections.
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

// appendEscaped percent-encodes a path (RFC 3986, 3.3). The result needs no escaping in XML and HTML, either.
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

// located finds what a URL or absolute path in a header means: its mount and name. The mount is nil where it
// is none of this server.
func (c *call) located(reference string) (m *mount, name string, slash bool, err error) {
	if strings.HasPrefix(reference, "//") {
		return nil, "", false, fail(http.StatusBadRequest)
	}
	u, err := url.Parse(reference)
	if err != nil || u.Fragment != "" || encodedTrap(u.EscapedPath()) || !strings.HasPrefix(u.Path, "/") {
		return nil, "", false, failText(http.StatusBadRequest, "a reference to a resource is a URL, or a path from the root on")
	}
	if u.Host != "" && bareHost(u.Host) != bareHost(c.r.Host) {
		return nil, "", false, nil
	}
	m, rest := c.s.mountOf(u.Path)
	if m == nil {
		return nil, "", false, nil
	}
	name, slash, err = cleanName(rest)
	return m, name, slash, err
}

// bareHost is a host without a port that is the default of its scheme: a server in front may have ended TLS.
func bareHost(host string) string {
	host = strings.ToLower(host)
	return strings.TrimSuffix(strings.TrimSuffix(host, ":80"), ":443")
}
