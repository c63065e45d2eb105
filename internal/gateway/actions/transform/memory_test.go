package transform

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"runtime"
	"testing"

	"github.com/cohortd/cohort/router"
)

// The streaming filters use constant memory for a body of any length.
func TestStreamingFiltersUseConstantMemory(t *testing.T) {
	buf := bytes.Repeat([]byte("a line of a long report, and one more\n"), 32<<10/38)
	handler := func(r *router.Request) {
		for sent := 0; sent < largeBodySize; sent += len(buf) {
			if _, err := r.Write(buf); err != nil {
				return
			}
		}
	}

	for _, rules := range [][]string{{"gzip:"}, {"chunked:"}, {"toupper:", "gzip:", "chunked:"}, {"zstd:"}} {
		lines := []string{"route-run = clearheaders:200 OK"}
		for _, rule := range rules {
			lines = append(lines, "route-run = "+rule)
		}
		server := httptest.NewServer(newTestRouter(t, 0, handler, lines...))
		var before, after runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&before)
		req, err := http.NewRequestWithContext(t.Context(), "GET", server.URL, nil)
		if err != nil {
			t.Fatal(err)
		}

		req.Header.Set("Accept-Encoding", "gzip, zstd")
		resp, err := http.DefaultTransport.RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}

		n, err := io.Copy(io.Discard, resp.Body)
		resp.Body.Close()
		runtime.ReadMemStats(&after)
		server.Close()
		grown := after.TotalAlloc - before.TotalAlloc
		t.Logf("%v: %d bytes sent as %d, %d KiB allocated in all", rules, largeBodySize, n, grown>>10)
		if err != nil || n == 0 || grown > 24<<20 {
			t.Errorf("%v: %d bytes, %v; %d MiB were allocated for one response, want less than 24", rules, n, err, grown>>20)
		}
	}
}

// Each encoder must be small, because slow clients keep many in use at once.
func TestEncoderMemoryIsBounded(t *testing.T) {
	buf := bytes.Repeat([]byte("a line of a report\n"), 32<<10/19)
	for name, c := range newCodings() {
		var before, after runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&before)
		all := make([]encoder, 20)

		for i := range all {
			all[i] = c.pool.New().(encoder)
			all[i].Reset(io.Discard)
			for range 100 {
				all[i].Write(buf)
			}
		}

		runtime.GC()
		runtime.ReadMemStats(&after)
		if each := (int64(after.HeapAlloc) - int64(before.HeapAlloc)) / int64(len(all)) >> 10; each > 4<<10 {
			t.Errorf("%s: an encoder uses %d KiB, want 4096 at most", name, each)
		}
		runtime.KeepAlive(all)
	}
}

func BenchmarkFilters(b *testing.B) {
	body := bytes.Repeat([]byte("a line of a report\n"), 4096/19)
	for _, rule := range []string{"donotlog:", "toupper:", "chunked:", "fixcl:", "gzip:", "zstd:", "brotli:"} {
		b.Run(rule, func(b *testing.B) {
			h := newTestRouter(b, 0, func(r *router.Request) { r.Write(body) }, "route-run = clearheaders:200 OK", "route-run = "+rule)
			req := httptest.NewRequest("GET", "/", nil)
			req.Header.Set("Accept-Encoding", "gzip, zstd, br")
			w := &discardWriter{header: http.Header{}}
			b.ReportAllocs()
			b.SetBytes(int64(len(body)))
			for b.Loop() {
				clear(w.header)
				h.ServeHTTP(w, req)
			}
		})
	}
}

type discardWriter struct{ header http.Header }

func (w *discardWriter) Header() http.Header         { return w.header }
func (w *discardWriter) Write(p []byte) (int, error) { return len(p), nil }
func (w *discardWriter) WriteHeader(int)             {}
