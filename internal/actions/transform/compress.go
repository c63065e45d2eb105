package transform

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/andybalholm/brotli"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	"github.com/cohortd/cohort/router"
)

// encoder is what the three libraries have in common.
type encoder interface {
	io.WriteCloser
	Flush() error
	Reset(io.Writer)
}

// coding is a content coding, and a pool of its encoders, which are big.
type coding struct {
	name string
	pool sync.Pool
}

// Settings: what is made for one client once, so speed counts more than the last percent.
const (
	brotliQuality = 4
	brotliWindow  = 18      // its logarithm: without one each answer takes 8 MB
	zstdWindow    = 1 << 20 // clients must take 8 MiB (RFC 9659); this much memory is needed for each answer
)

func newCodings() map[string]*coding {
	return map[string]*coding{
		"gzip": {name: "gzip", pool: sync.Pool{New: func() any { return encoder(gzip.NewWriter(nil)) }}},
		"br": {name: "br", pool: sync.Pool{New: func() any {
			return encoder(brotli.NewWriterOptions(nil, brotli.WriterOptions{Quality: brotliQuality, LGWin: brotliWindow}))
		}}},
		"zstd": {name: "zstd", pool: sync.Pool{New: newZstd}},
	}
}

// newZstd gives an empty body a frame, too: its answer may have told the coding by then.
func newZstd() any {
	w, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(zstdWindow), zstd.WithLowerEncoderMem(true), zstd.WithZeroFrames(true))
	if err != nil {
		panic(err) // the options are wrong, and they are ours
	}
	return encoder(w)
}

var codings = sync.OnceValue(newCodings)

// compress is gzip:, brotli:, zstd: and compress:, which take the coding that the client likes best; of those
// it likes the same, the first. The argument of compress: is a list of codings.
func compress(names ...string) router.Builder {
	return func(args string, s *router.Scope) (router.Action, error) {
		names := names
		if s.Action == "compress" && args != "" {
			names = strings.Split(args, ",")
		}
		var offers []*coding
		for _, name := range names {
			c := codings()[strings.TrimSpace(name)]
			if c == nil {
				return nil, fmt.Errorf("there is no coding %q: it is gzip, br or zstd", name)
			}
			offers = append(offers, c)
		}
		return func(r *router.Request) router.Verdict {
			r.AddFilter(func(out *router.Outlet) router.Filter { return &compressor{out: out, offers: offers} })
			return router.Next
		}, nil
	}
}

// compressor decides at the first byte: until then it does not know the head.
type compressor struct {
	out    *router.Outlet
	offers []*coding
	begun  bool
	coding *coding // nil: the body passes as it is
	w      encoder
}

func (c *compressor) begin() {
	c.begun = true
	head := c.out.Header()
	if !c.out.HeadOpen() || !compressible(c.out.Status(), head) {
		return
	}
	if !slices.ContainsFunc(head["Vary"], func(v string) bool { return v == "*" || strings.Contains(strings.ToLower(v), "accept-encoding") }) {
		head["Vary"] = append(head["Vary"], "Accept-Encoding")
	}
	accepted, given := c.out.Request().Var("HTTP_ACCEPT_ENCODING")
	best := 0
	for _, offer := range c.offers {
		if q := router.Quality(accepted, given, offer.name); q > best {
			c.coding, best = offer, q
		}
	}
	if !given {
		c.coding = c.unasked()
	}
	if c.coding == nil {
		return
	}
	head["Content-Encoding"] = []string{c.coding.name}
	delete(head, "Content-Length")
	delete(head, "Accept-Ranges")
	c.out.ForceLength(-1)
	if tag := head.Get("Etag"); tag != "" && !strings.HasPrefix(tag, "W/") {
		head["Etag"] = []string{"W/" + tag} // the same thing in other bytes
	}
	c.w = c.coding.pool.Get().(encoder)
	c.w.Reset(c.out)
}

// unasked is what a client gets that says nothing: gzip, which all know, and nothing newer.
func (c *compressor) unasked() *coding {
	for _, offer := range c.offers {
		if offer.name == "gzip" {
			return offer
		}
	}
	return nil
}

// compressible leaves alone what is compressed already, what is a part of something, and what says so.
func compressible(status int, head http.Header) bool {
	return bodyAllowed(status) && status != http.StatusPartialContent && head.Get("Content-Encoding") == "" &&
		!strings.Contains(head.Get("Cache-Control"), "no-transform")
}

func (c *compressor) Write(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil // an empty body stays one
	}
	if !c.begun {
		c.begin()
	}
	if c.w == nil {
		return c.out.Write(p)
	}
	return c.w.Write(p)
}

func (c *compressor) Flush() error {
	if c.w != nil {
		if err := c.w.Flush(); err != nil {
			return err
		}
	}
	if !c.begun && c.out.HeadOpen() {
		c.begin() // the head goes out now
	}
	return c.out.Flush()
}

func (c *compressor) Close() error {
	if c.w == nil {
		return nil
	}
	err := c.w.Close()
	c.Discard()
	return err
}

// Discard gives the encoder back.
func (c *compressor) Discard() {
	if c.w != nil {
		c.w.Reset(io.Discard)
		c.coding.pool.Put(c.w)
		c.w = nil
	}
}
