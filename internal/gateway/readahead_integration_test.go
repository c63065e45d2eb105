//go:build integration

package gateway

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/gateway/spool"
)

// A short chunked body reaches an HTTP upstream with a Content-Length, which some servers need. A longer body arrives
// intact.
func TestShortChunkedBodyGetsContentLength(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		sum := sha256.New()
		io.Copy(sum, r.Body)
		fmt.Fprintf(w, "%d %x", r.ContentLength, sum.Sum(nil))
	}))
	defer server.Close()

	backend := strings.TrimPrefix(server.URL, "http://")
	cfg := loopbackConfig()
	cfg.HTTPTo = []proxy.UpstreamConfig{{Target: "http:" + backend}}
	site, h := newSite(t, cfg, "route = ^/action proxy:"+backend)
	_, addr := start(t, cfg, site)
	a, _, secure := startTLS(t, cfg, site.ServeHTTP)
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: a.client(t), ForceAttemptHTTP2: true}}
	defer client.CloseIdleConnections()

	all := make([]byte, 3<<20)
	rand.NewChaCha8([32]byte{1}).Read(all)
	for _, url := range []string{"http://" + addr + "/action", "http://" + addr + "/", "https://" + secure + "/"} {
		for _, tt := range []struct {
			size  int
			kind  string
			known bool
		}{
			{0, "", true},
			{3, "", true},
			{spool.MaxInMemory, "", true},
			{spool.MaxInMemory + 1, "", true},
			{spool.MaxReadAhead - 1, "", true},
			{len(all), "", false},
			{3, "application/grpc+proto", false},
		} {
			body := all[:tt.size]
			req, err := http.NewRequestWithContext(t.Context(), "POST", url, io.MultiReader(bytes.NewReader(body)))
			must(t, err)
			req.Header.Set("Content-Type", tt.kind)
			resp, err := client.Do(req)
			must(t, err)
			got, err := io.ReadAll(resp.Body)
			resp.Body.Close()
			length := map[bool]int{true: tt.size, false: -1}[tt.known]
			if want := fmt.Sprintf("%d %x", length, sha256.Sum256(body)); string(got) != want || err != nil {
				t.Errorf("%s with %d bytes of %q: %s, %v, want %s", url, tt.size, tt.kind, got, err, want)
			}
		}
	}

	if _, n := h.spool.Usage(); n != 0 {
		t.Errorf("%d read-ahead slots were not released", n)
	}
}
