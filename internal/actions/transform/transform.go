// Package transform holds uWSGI's transformations: actions that put a filter into the way of an answer's body.
//
// Filters run in the order in which rules add them. toupper, gzip and its kin, chunked, flush and tofile pass
// the body on as it comes and need the same memory for any length. fixcl, forcecl and template hold it back
// until it is complete; everything behind them waits, and the head stays open. Holding has a bound.
package transform

import (
	"net/http"
	"strconv"
	"sync"

	"github.com/cohortd/cohort/router"
)

// DefaultLimit is how many bytes of a body a filter holds, unless Menu is told otherwise.
const DefaultLimit = 16 << 20

// mostHeld is how many bytes they hold of all bodies together, unless a single one may have more.
const mostHeld = 256 << 20

// Menu is what rules can name. limit is the most bytes that fixcl, forcecl and template hold of one body; 0 is
// DefaultLimit. A longer body passes fixcl and forcecl without a length, and ends in 500 with template; so does one
// while others leave no room, but with 503.
func Menu(limit int) router.Menu {
	if limit <= 0 {
		limit = DefaultLimit
	}
	room := router.NewRoom(limit, mostHeld)
	return router.Menu{Actions: map[string]router.Builder{
		"toupper":  filter(toUpper),
		"chunked":  filter(chunk),
		"flush":    filter(flushEach),
		"offload":  filter(nil), // everything is sent by the kernel where it can be
		"fixcl":    fixLength(room, false),
		"forcecl":  fixLength(room, true),
		"template": template(room, limit),
		"tofile":   toFile,
		"to-file":  toFile,

		"gzip":     compress("gzip"),
		"brotli":   compress("br"),
		"zstd":     compress("zstd"),
		"compress": compress("zstd", "br", "gzip"),
	}}
}

// filter is an action that adds a filter and takes no arguments.
func filter(build func(*router.Outlet) router.Filter) router.Builder {
	return func(string, *router.Scope) (router.Action, error) {
		return func(r *router.Request) router.Verdict {
			if build != nil {
				r.AddFilter(build)
			}
			return router.Next
		}, nil
	}
}

// upper makes ASCII letters big.
type upper struct{ out *router.Outlet }

func toUpper(out *router.Outlet) router.Filter { return upper{out} }

var pieces = sync.Pool{New: func() any { return new([4 << 10]byte) }}

func (u upper) Write(p []byte) (int, error) {
	piece := pieces.Get().(*[4 << 10]byte)
	defer pieces.Put(piece)
	for done := 0; done < len(p); {
		n := copy(piece[:], p[done:])
		for i, c := range piece[:n] {
			if c >= 'a' && c <= 'z' {
				piece[i] = c - 'a' + 'A'
			}
		}
		if _, err := u.out.Write(piece[:n]); err != nil {
			return done, err
		}
		done += n
	}
	return len(p), nil
}

func (u upper) Flush() error { return u.out.Flush() }
func (u upper) Close() error { return nil }

// chunker leaves the framing to net/http; it only sees to it that there is some.
type chunker struct {
	out   *router.Outlet
	begun bool
}

func chunk(out *router.Outlet) router.Filter { return &chunker{out: out} }

func (c *chunker) begin() {
	if c.begun {
		return
	}
	c.begun = true
	if req := c.out.Request().HTTP; c.out.HeadOpen() && req.ProtoMajor == 1 && req.ProtoMinor == 1 {
		head := c.out.Header()
		delete(head, "Content-Length")
		head["Transfer-Encoding"] = []string{"chunked"}
		c.out.ForceLength(-1)
	}
}

func (c *chunker) Write(p []byte) (int, error) {
	c.begin()
	return c.out.Write(p)
}

func (c *chunker) Flush() error {
	c.begin()
	return c.out.Flush()
}

func (c *chunker) Close() error {
	c.begin()
	return nil
}

// flusher sends each piece at once.
type flusher struct{ out *router.Outlet }

func flushEach(out *router.Outlet) router.Filter { return flusher{out} }

func (f flusher) Write(p []byte) (int, error) {
	n, err := f.out.Write(p)
	if err != nil {
		return n, err
	}
	return n, f.out.Flush()
}

func (f flusher) Flush() error { return f.out.Flush() }
func (f flusher) Close() error { return nil }

// fixLength is fixcl: and forcecl:, which tell the length of the body. Only forcecl: does so in the face of
// delheader:Content-Length.
func fixLength(room *router.Room, force bool) router.Builder {
	done := func(out *router.Outlet, body []byte) error {
		if out.HeadOpen() && bodyAllowed(out.Status()) && !headAlone(out, body) {
			delete(out.Header(), "Transfer-Encoding")
			out.Header()["Content-Length"] = []string{strconv.Itoa(len(body))}
			if force {
				out.ForceLength(int64(len(body)))
			}
		}
		_, err := out.Write(body)
		return err
	}
	return func(string, *router.Scope) (router.Action, error) {
		return func(r *router.Request) router.Verdict {
			r.Hold(room, done, nil)
			return router.Next
		}, nil
	}
}

// headAlone says that a HEAD was answered without a body, as servers do: its length cannot be told from that.
func headAlone(out *router.Outlet, body []byte) bool {
	return len(body) == 0 && out.Request().HTTP.Method == http.MethodHead
}

func bodyAllowed(status int) bool {
	return status != http.StatusNoContent && status != http.StatusNotModified
}
