// Simulation harness: routing rules, and requests to a node's HTTP handlers.

package node

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/webdav"
	"github.com/cohortd/cohort/router"
)

// enableWebDAV makes all machines serve the same directory over WebDAV.
func enableWebDAV(w *simCluster) {
	dir := w.t.TempDir()
	w.rules = func(c *config.Config) {
		c.WebDAV = webdav.Config{Mounts: []webdav.Mount{{Prefix: "/", Dir: dir, Where: "davlocks_test.go"}}, Sync: "none"}
		c.Rules = append(c.Rules, router.Rule{Chain: "route", Kind: router.KindRun, Action: "setmodifier1:35", Where: "davlocks_test.go"})
	}
}

const davLockInfo = `<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>`

// dav sends a request written as "METHOD PATH", header lines, an empty line and the body. The status is 0 if the node
// died in the meantime.
func (m *simMachine) dav(request string) (status int, token string) {
	n := m.running()
	if n == nil {
		return 0, ""
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	header, body, _ := strings.Cut(request, "\n\n")
	lines := strings.Split(header, "\n")
	method, path, _ := strings.Cut(lines[0], " ")
	r := httptest.NewRequestWithContext(ctx, method, path, strings.NewReader(body))
	for _, line := range lines[1:] {
		name, value, _ := strings.Cut(line, ": ")
		r.Header.Set(name, value)
	}

	resp := httptest.NewRecorder()
	n.Handler().ServeHTTP(resp, r)
	if m.running() != n {
		return 0, ""
	}
	return resp.Code, resp.Header().Get("Lock-Token")
}

// wantDAV sends a request, retries on an unexpected 503, and checks the status. It returns the lock token.
func (c *simCluster) wantDAV(b *simMachine, want int, request string) (token string) {
	c.t.Helper()
	for {
		status, token := b.dav(request)
		if status == http.StatusServiceUnavailable && want != status {
			time.Sleep(20 * time.Millisecond)
			continue
		}
		if status != want {
			c.t.Errorf("at %v: %s: %q returned status %d, want %d", c.now(), b.name, request, status, want)
		}
		return token
	}
}

// loadRules gives all nodes the rules, limits and API tokens in lines. A request that passes the rules gets 200.
func (c *simCluster) loadRules(lines string) {
	path := filepath.Join(c.t.TempDir(), "node.ini")
	if err := os.WriteFile(path, []byte("[cohort]\n"+lines+"\nroute-run = return:200\n"), 0o600); err != nil {
		c.t.Fatal(err)
	}

	c.rules = func(cfg *config.Config) {
		from, err := config.Load(path, nil, os.LookupEnv)
		if err != nil {
			c.t.Fatal(err)
		}
		cfg.API, cfg.Router, cfg.Limits, cfg.Rules = from.API, from.Router, from.Limits, from.Rules
	}
}

// get sends one request through the node's rules and returns the status, or 0 if the node died in the meantime.
func (m *simMachine) get(path string) (status int) {
	n := m.running()
	if n == nil {
		return 0
	}

	// The client's timeout is longer than the deadline of the rules.
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	resp := httptest.NewRecorder()
	n.Handler().ServeHTTP(resp, httptest.NewRequestWithContext(ctx, "GET", path, nil))
	if m.running() != n {
		return 0
	}
	return resp.Code
}

// httpGet sends a GET request for path to site.
func httpGet(site http.Handler, path string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	site.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	return w
}

// metric returns the lines of b's /metrics output that have the given prefix.
func metric(b *simMachine, begins string) string {
	var found []string
	for line := range strings.Lines(httpGet(b.running().stats.httpHandler(), "/metrics").Body.String()) {
		if strings.HasPrefix(line, begins) {
			found = append(found, strings.TrimSpace(line))
		}
	}
	return strings.Join(found, "\n")
}

func rulesFromActions(actions ...string) (rules []router.Rule) {
	for i, action := range actions {
		rule := router.Rule{Chain: "route", Kind: router.KindRun, Action: action, Where: fmt.Sprintf("a.ini:%d", i+1)}
		if path, rest, ok := strings.Cut(action, " "); ok {
			rule.Kind, rule.Test, rule.Action = router.KindMatch, path, rest
		}
		rules = append(rules, rule)
	}
	return rules
}

// withBasicAuth configures basic authentication for the user "u" with the password "right", and the given throttle.
func withBasicAuth(throttle string) func(*config.Config) {
	return func(c *config.Config) {
		t, err := auth.ParseThrottle(throttle)
		if err != nil {
			panic(err)
		}
		c.Throttle = t
		for _, action := range []string{"basicauth:R,u:right", "return:200"} {
			c.Rules = append(c.Rules, router.Rule{Chain: "route", Kind: router.KindRun, Action: action, Where: "failures_test.go"})
		}
	}
}

// awaitNewWindow sleeps until the next throttle window of the given length starts.
func awaitNewWindow(length time.Duration) {
	time.Sleep(time.Until(time.Now().Truncate(length).Add(length)))
}
