package static

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/gateway/actions/transform"
	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/router"
)

func TestFileThatShrinksBeforeCompressionFails(t *testing.T) {
	dir := gatewaytest.WriteTree(t, map[string]string{"a.js": strings.Repeat("a", 2*MaxCachedFileSize)})
	_, srv := newSite(t, Config{CheckDirs: []string{dir}})

	registry := transform.Registry(0, nil, nil)
	registry.Handler = func(r *router.Request) { srv.TryServe(r) }
	registry.Actions["truncate"] = func(string, *router.RuleScope) (router.Action, error) {
		return func(*router.Request) router.Verdict {
			if err := os.Truncate(filepath.Join(dir, "a.js"), 1000); err != nil {
				t.Error(err)
			}
			return router.Next
		}, nil
	}
	site := gatewaytest.NewRouter(t, registry, router.Config{}, slog.New(slog.DiscardHandler), "route-run = compress:", "response-route-run = truncate:")

	req := httptest.NewRequest(http.MethodGet, "/a.js", nil)
	req.Header.Set("Accept-Encoding", "gzip")
	resp := httptest.NewRecorder()
	site.ServeHTTP(resp, req)
	if header := resp.Header(); resp.Code != http.StatusInternalServerError || header.Get("Content-Encoding")+header.Get("Etag") != "" {
		t.Errorf("got %d and %v, want 500 without the headers of the file", resp.Code, header)
	}
}
