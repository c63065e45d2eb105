package node

import (
	"cmp"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/andybalholm/brotli"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	"github.com/cohortd/cohort/internal/config"
)

// sampleScript returns size bytes that compress to about half.
func sampleScript(size int) string {
	random := rand.New(rand.NewPCG(1, 2))
	var script []byte
	for len(script) < size {
		script = fmt.Appendf(script, "var v%x = %d;\n", random.Uint32(), random.Uint32())
	}
	return string(script[:size])
}

// fileSite is the handler of a node that serves static files.
type fileSite struct {
	t       testing.TB
	handler http.Handler
}

// startFileSite starts a node with 256 MiB and the options, in which DIR is replaced by the directory www of the files.
func startFileSite(w *simCluster, options string, files map[string]string) fileSite {
	dir := w.t.TempDir()
	files["node.ini"] = "[cohort]\n" + strings.ReplaceAll(options, "DIR", dir+"/www") + "\n"
	if err := os.Mkdir(dir+"/www", 0o700); err != nil {
		w.t.Fatal(err)
	}
	for name, text := range files {
		if err := os.WriteFile(dir+"/"+name, []byte(text), 0o600); err != nil {
			w.t.Fatal(err)
		}
	}

	from, err := config.Load(dir+"/node.ini", nil, os.LookupEnv)
	if err != nil {
		w.t.Fatal(err)
	}
	w.expect = 1
	w.rules = func(cfg *config.Config) {
		cfg.Router = from.Router
		cfg.Rules = from.Rules
		cfg.Gateway = from.Gateway
	}
	small := func(b *simMachine) { b.memory = ProcessMemory{Limit: 256 << 20, Heap: new(fakeHeap)} }
	return fileSite{w.t, w.startReady(1, small)[0].running().Handler()}
}

// fileRequest returns a request such as "GET /a" with header lines. It accepts zstd unless a line overrides that.
func fileRequest(line string, headers ...string) *http.Request {
	method, path, _ := strings.Cut(line, " ")
	r := httptest.NewRequest(method, path, nil)
	r.Header.Set("Accept-Encoding", "zstd")
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		r.Header.Set(name, value)
	}
	return r
}

func (s fileSite) send(line string, headers ...string) *httptest.ResponseRecorder {
	resp := httptest.NewRecorder()
	s.handler.ServeHTTP(resp, fileRequest(line, headers...))
	return resp
}

// decode returns the uncompressed body of resp.
func (s fileSite) decode(resp *httptest.ResponseRecorder) string {
	var in io.Reader = resp.Body
	var err error
	switch resp.Header().Get("Content-Encoding") {
	case "gzip":
		in, err = gzip.NewReader(in)
	case "br":
		in = brotli.NewReader(in)
	case "zstd":
		in, err = zstd.NewReader(in, zstd.WithDecoderConcurrency(1))
	}
	if err != nil {
		s.t.Fatal(err)
	}

	body, err := io.ReadAll(in)
	if err != nil {
		s.t.Fatal(err)
	}
	return string(body)
}

// stalledClient is a client that reads nothing until resume is closed.
type stalledClient struct {
	*httptest.ResponseRecorder
	resume <-chan struct{}
}

func (c stalledClient) Write(p []byte) (int, error) {
	<-c.resume
	return c.ResponseRecorder.Write(p)
}

// stall sends n requests at once, and calls during while none of the responses is being read.
func (s fileSite) stall(n int, line string, during func()) []*httptest.ResponseRecorder {
	resume := make(chan struct{})
	responses := make([]*httptest.ResponseRecorder, n)
	var clients sync.WaitGroup
	for i := range responses {
		responses[i] = httptest.NewRecorder()
		clients.Go(func() { s.handler.ServeHTTP(stalledClient{responses[i], resume}, fileRequest(line)) })
	}

	synctest.Wait()
	during()
	close(resume)
	clients.Wait()
	return responses
}

func TestRulesCompressWholeStaticFiles(t *testing.T) {
	const options = `static-map = /map=DIR
check-static = DIR
static-index = index.html
static-gzip-ext = .css
route = ^/map/ goto:all
route-if = equal:${QUERY_STRING};gzip gzip:
route-if = equal:${QUERY_STRING};two brotli:
route-if = equal:${QUERY_STRING};two zstd:
response-route-if = equal:${QUERY_STRING};late compress:
route = ^/[as]\.js$ last:
route-label = all
route-run = toupper:
route-run = compress:
route-if = equal:${QUERY_STRING};fixed addheader:Cache-Control: no-transform
route-if = equal:${QUERY_STRING};encoded addheader:Content-Encoding: other
route = ^/rule$ static:DIR/a.js
route = ^/sendfile$ sendfile:filename=DIR/a.js`

	runSim(t, func(w *simCluster) {
		script := sampleScript(100_000)
		small := script[:2000] // served from memory
		site := startFileSite(w, options, map[string]string{
			"www/a.js": script, "www/s.js": small, "www/index.html": small, "www/tiny.js": "var a;", "www/a.png": script,
			"www/a.svg": script, "www/a.css": script, "www/a.css.gz": "precompressed",
		})

		for _, tt := range []struct {
			path, accept, coding, body string
			varies                     bool
		}{
			{"/map/a.js", "gzip, br, zstd", "zstd", script, true},
			{"/map/a.js", "gzip, br", "br", script, true},
			{"/map/s.js", "gzip", "gzip", small, true},
			{"/map/a.js", "", "", script, true},
			{"/map/", "zstd", "zstd", small, true},
			{"/a.svg", "zstd", "zstd", script, true},
			{"/rule", "zstd", "zstd", script, true},
			{"/a.js?two", "zstd", "zstd", script, true},
			{"/a.js?late", "zstd", "zstd", script, true},
			{"/a.css", "zstd", "zstd", script, true},
			{"/a.js", "zstd", "", script, false},
			{"/a.js?gzip", "gzip", "", script, false},
			{"/map/a.js?fixed", "zstd", "", script, false},
			{"/map/a.js?encoded", "zstd", "other", script, false},
			{"/tiny.js", "zstd", "", "var a;", false},
			{"/a.png", "zstd", "", script, false},
			{"/sendfile", "zstd", "", script, false},
		} {
			resp := site.send("GET "+tt.path, "Accept-Encoding: "+tt.accept)
			header := resp.Header()
			ok := header.Get("Content-Encoding") == tt.coding && (header.Get("Vary") == "Accept-Encoding") == tt.varies &&
				header.Get("Content-Length") == strconv.Itoa(resp.Body.Len()) && site.decode(resp) == tt.body
			if !ok {
				w.t.Errorf("GET %s accepting %q: wrong body or headers %v, want the coding %q", tt.path, tt.accept, header, tt.coding)
			}

			head := site.send("HEAD "+tt.path, "Accept-Encoding: "+tt.accept)
			if fmt.Sprint(head.Header()) != fmt.Sprint(header) || head.Body.Len() != 0 {
				w.t.Errorf("HEAD %s: %d bytes and %v, want no body and %v", tt.path, head.Body.Len(), head.Header(), header)
			}
		}

		if resp := site.send("GET /a.css", "Accept-Encoding: zstd, gzip"); resp.Body.String() != "precompressed" {
			w.t.Errorf("the precompressed file was not sent: %v", resp.Header())
		}
	})
}

func TestCompressedFileKeepsValidatorsAndRangesCorrect(t *testing.T) {
	runSim(t, func(w *simCluster) {
		script := sampleScript(100_000)
		site := startFileSite(w, "check-static = DIR\nroute-run = compress:", map[string]string{"www/a.js": script})

		const identity = "Accept-Encoding: identity"
		plain := site.send("GET /a.js", identity).Header()
		strong := plain.Get("Etag")
		weak := "W/" + strong
		date := plain.Get("Last-Modified")

		for _, tt := range []struct {
			headers            []string
			status             int
			etag, coding, body string
		}{
			{nil, 200, weak, "zstd", script},
			{[]string{"If-None-Match: " + weak}, 304, weak, "", ""},
			{[]string{"If-None-Match: " + strong}, 304, strong, "", ""},
			{[]string{"If-Modified-Since: " + date}, 304, weak, "", ""},
			{[]string{"If-Modified-Since: " + date, identity}, 304, strong, "", ""},
			{[]string{"Range: bytes=5-"}, 206, strong, "", script[5:]},
			{[]string{"Range: bytes=5-", "If-Range: " + strong}, 206, strong, "", script[5:]},
			{[]string{"Range: bytes=5-", "If-Range: " + weak}, 200, weak, "zstd", script},
			{[]string{"Range: bytes=5-", "If-Range: " + date}, 200, weak, "zstd", script},
			{[]string{"Range: bytes=5-", "If-Range: " + date, identity}, 206, strong, "", script[5:]},
			{[]string{"Range: bytes=100000-"}, 416, strong, "", ""},
		} {
			resp := site.send("GET /a.js", tt.headers...)
			header := resp.Header()
			ok := resp.Code == tt.status && header.Get("Etag") == tt.etag && header.Get("Content-Encoding") == tt.coding &&
				header.Get("Vary") == "Accept-Encoding" && site.decode(resp) == tt.body
			if !ok {
				w.t.Errorf("%q: wrong body, status %d or headers %v, want %d, %s and %q", tt.headers, resp.Code, header, tt.status, tt.etag, tt.coding)
			}

			if ranges := header.Get("Accept-Ranges"); resp.Code != 304 && (ranges == "none") != (tt.coding != "") {
				w.t.Errorf("%q: Accept-Ranges is %q with the coding %q", tt.headers, ranges, tt.coding)
			}
		}
	})
}

func TestSlowBrowserGetsAllScriptsCompressed(t *testing.T) {
	runSim(t, func(w *simCluster) {
		script := sampleScript(150_000)
		site := startFileSite(w, "check-static = DIR\nroute-run = compress:", map[string]string{"www/a.js": script})

		for i, resp := range site.stall(100, "GET /a.js", func() { time.Sleep(10 * time.Second) }) {
			if resp.Header().Get("Content-Encoding") != "zstd" || site.decode(resp) != script {
				w.t.Fatalf("script %d has the wrong body or is not compressed: %v", i, resp.Header())
			}
		}
	})
}

func TestFloodOfStaticFilesIsCompressedAtLimitedRate(t *testing.T) {
	runSim(t, func(w *simCluster) {
		script := strings.Repeat("var a;\n\n", 1<<17) // 1 MiB
		site := startFileSite(w, "check-static = DIR\nroute-run = compress:", map[string]string{"www/a.js": script})

		codings := map[string]int{}
		for range 80 {
			resp := site.send("GET /a.js")
			codings[cmp.Or(resp.Header().Get("Content-Encoding"), "identity")]++
			if site.decode(resp) != script {
				w.t.Fatalf("wrong body with the headers %v", resp.Header())
			}
		}
		if codings["zstd"] != 64 {
			w.t.Errorf("the responses have the codings %v, want a burst of 64 MiB compressed", codings)
		}

		time.Sleep(time.Second)
		if site.send("GET /a.js").Header().Get("Content-Encoding") == "" {
			w.t.Error("a file is not compressed after the flood")
		}
	})
}

// This test does not run in parallel, because it exhausts a limit that all nodes of the process share.
func TestSlowReadersOfStaticFilesHoldLimitedMemory(t *testing.T) {
	testKeys()
	synctest.Test(t, func(t *testing.T) {
		w := newSimCluster(t)
		const limit = 12 << 20
		script := sampleScript(1 << 20)

		options := "check-static = DIR\nroute-run = compress:\nroute = ^/streamed$ file:filename=DIR/a.js"
		site := startFileSite(w, options, map[string]string{"www/a.js": script})

		responses := site.stall(40, "GET /a.js", func() {
			if site.send("GET /streamed").Header().Get("Content-Encoding") == "" {
				w.t.Error("no encoder is left for other responses")
			}
		})

		held := 0
		for _, resp := range responses {
			if resp.Header().Get("Content-Encoding") != "" {
				held += resp.Body.Len()
			}
			if site.decode(resp) != script {
				w.t.Fatalf("wrong body with the headers %v", resp.Header())
			}
		}
		if held < limit/2 || held > limit {
			w.t.Errorf("the clients held %d compressed bytes, want %d to %d", held, limit/2, limit)
		}

		if site.send("GET /a.js").Header().Get("Content-Encoding") == "" {
			w.t.Error("a file is not compressed after the clients have finished")
		}
	})
}
