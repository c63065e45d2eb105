//go:build integration

package gateway

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"
)

// A pathForm returns other spellings of a path.
type pathForm func(path string) []string

// equivalentForms name the same resource as the path, so they must be served like it.
var equivalentForms = []pathForm{
	func(path string) []string { return []string{path} },
	func(path string) []string { return []string{"http://localhost" + path} },
	func(path string) []string { return []string{encodeExceptSlashes(path, "%")} },
}

// hostileForms may be refused or name another resource, but must not bypass a rule. A form that is added here is tried
// on every path and handler, and in WebDAV's Destination header.
var hostileForms = []pathForm{
	replaceEach("/", "//"),
	replaceEach("/", "%2f"),
	replaceEach("/", "/%2F"),
	replaceEach("/", "/./"),
	replaceEach("/", "/assets/%2e%2e/"),
	replaceEach("/", "%5c"),
	replaceEach(".", "%2e"),
	replaceEach(".", ";v2."),
	func(path string) []string { return []string{strings.ReplaceAll(path, "/", "///")} },
	func(path string) []string { return []string{encodeExceptSlashes(path, "%25")} },
}

// commonSuffixes are combined with every form, and rareSuffixes only with the plain path.
var (
	commonSuffixes = []string{"", "/", "/x"}
	rareSuffixes   = []string{
		"//", "%2f", "/.", "/x/..", "/x/", "/x.css", "/x.php", "/index.html", "/index.php",
		".", "%20", "%00", "%00.css", "%0a", "/%0a", "%3f", "%23", ";x", "?", "?x.css", "/?x.css",
	}
)

// replaceEach returns a form with one spelling for each occurrence of old, in which only that occurrence is replaced.
func replaceEach(old, replacement string) pathForm {
	return func(path string) []string {
		var spellings []string
		for i := range len(path) {
			if rest, ok := strings.CutPrefix(path[i:], old); ok {
				spellings = append(spellings, path[:i]+replacement+rest)
			}
		}
		return spellings
	}
}

// encodeExceptSlashes replaces every other byte with escape and its hexadecimal value.
func encodeExceptSlashes(path, escape string) string {
	var encoded strings.Builder
	for _, b := range []byte(path) {
		if b == '/' {
			encoded.WriteByte(b)
		} else {
			fmt.Fprintf(&encoded, "%s%02x", escape, b)
		}
	}
	return encoded.String()
}

// withSuffixes returns each path with each suffix.
func withSuffixes(paths ...string) []string {
	var spellings []string
	for _, path := range paths {
		for _, suffix := range slices.Concat(commonSuffixes, rareSuffixes) {
			spellings = append(spellings, path+suffix)
		}
	}
	return sortedSet(spellings)
}

// allSpellings returns the results of withSuffixes, and each form of each path with each common suffix.
func allSpellings(paths ...string) []string {
	spellings := withSuffixes(paths...)
	for _, path := range paths {
		for _, form := range slices.Concat(equivalentForms, hostileForms) {
			for _, spelling := range form(path) {
				for _, suffix := range commonSuffixes {
					spellings = append(spellings, spelling+suffix)
				}
			}
		}
	}
	return sortedSet(spellings)
}

// equivalentSpellings returns each equivalent form of path.
func equivalentSpellings(path string) []string {
	var spellings []string
	for _, form := range equivalentForms {
		spellings = append(spellings, form(path)...)
	}
	return spellings
}

func sortedSet(texts []string) []string {
	slices.Sort(texts)
	return slices.Compact(texts)
}

// A spelledRequest is sent with exactly this target, which http.Client would validate and encode.
type spelledRequest struct {
	method      string
	target      string
	destination string
	loggedIn    bool
}

func (r spelledRequest) String() string {
	text := r.method + " " + r.target
	if r.destination != "" {
		text += " to " + r.destination
	}
	if r.loggedIn {
		text += " (logged in)"
	}
	return text
}

// uploadedText is the body of each PUT.
const uploadedText = "uploaded"

func (r spelledRequest) encode() string {
	head := r.method + " " + r.target + " HTTP/1.1\r\nHost: localhost\r\nAccept-Encoding: gzip\r\n"
	if r.loggedIn {
		head += "Authorization: Basic YWxpY2U6d29uZGVybGFuZA==\r\n" // alice:wonderland
	}
	if r.destination != "" {
		head += "Destination: " + r.destination + "\r\n"
	}
	if r.method == "PROPFIND" {
		head += "Depth: 1\r\n"
	}

	body := ""
	if r.method == http.MethodPut {
		body = uploadedText
	}
	return fmt.Sprintf("%sContent-Length: %d\r\n\r\n%s", head, len(body), body)
}

// A spellingClient sends requests one at a time, and collects the faults that they reveal.
type spellingClient struct {
	t      *testing.T
	addr   string
	conn   net.Conn // nil after the node has closed it
	reader *bufio.Reader
	sent   int
	faults map[string][]string // the requests that revealed each fault
}

// newSpellingClient returns a client that reports its faults when the test ends, each once with a few examples.
func newSpellingClient(t *testing.T, addr string) *spellingClient {
	c := &spellingClient{t: t, addr: addr, faults: map[string][]string{}}
	t.Cleanup(func() {
		c.disconnect()
		t.Logf("sent %d requests", c.sent)

		const maxExamples = 3
		for _, fault := range slices.Sorted(maps.Keys(c.faults)) {
			requests := c.faults[fault]
			slices.SortStableFunc(requests, func(a, b string) int { return len(a) - len(b) })
			t.Errorf("%s: %d requests, such as %q", fault, len(requests), requests[:min(len(requests), maxExamples)])
		}
	})
	return c
}

func (c *spellingClient) report(fault string, r spelledRequest, resp *http.Response) {
	c.faults[fault] = append(c.faults[fault], fmt.Sprintf("%s: %d", r, resp.StatusCode))
}

// send returns the response to r and its body.
func (c *spellingClient) send(r spelledRequest) (*http.Response, string) {
	if c.conn == nil {
		conn, err := net.Dial("tcp", c.addr)
		if err != nil {
			c.t.Fatal(err)
		}
		c.conn = conn
		c.reader = bufio.NewReader(conn)
	}

	c.sent++
	c.conn.SetDeadline(time.Now().Add(30 * time.Second))
	if _, err := io.WriteString(c.conn, r.encode()); err != nil {
		c.t.Fatalf("%s: %v", r, err)
	}

	resp, err := http.ReadResponse(c.reader, &http.Request{Method: r.method})
	if err != nil {
		c.t.Fatalf("%s: %v", r, err)
	}
	body, err := io.ReadAll(resp.Body)
	resp.Body.Close()
	if err != nil {
		c.t.Fatalf("%s: %v", r, err)
	}

	// The response to an invalid HEAD request has a body, which would be read as the next response.
	if resp.Close || resp.StatusCode == http.StatusBadRequest {
		c.disconnect()
	}
	return resp, string(body)
}

func (c *spellingClient) disconnect() {
	if c.conn != nil {
		c.conn.Close()
		c.conn = nil
	}
}
