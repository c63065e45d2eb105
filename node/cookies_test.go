package node

import (
	"context"
	"io"
	"log/slog"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jcmturner/gokrb5/v8/keytab"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/router"
)

// acceptAllAuthenticator authenticates every request as root.
type acceptAllAuthenticator struct{ auth.BackendOptions }

func (acceptAllAuthenticator) Scheme() string    { return "Negotiate" }
func (acceptAllAuthenticator) Challenge() string { return "Negotiate" }
func (acceptAllAuthenticator) Authenticate(context.Context, auth.Credentials) auth.Result {
	return auth.Result{Outcome: auth.Accept, User: "root"}
}

// cookieOf returns the login cookie that rule issues for root on a node with the given key.
func cookieOf(t *testing.T, key []byte, rule string) string {
	t.Helper()
	stack := auth.New(auth.Config{})
	stack.SetCookieKey(key)
	registry := stack.Registry(map[string]auth.BackendFactory{"spnego": func(string, *router.RuleScope) (auth.Authenticator, error) {
		return acceptAllAuthenticator{auth.BackendOptions{Cookie: time.Minute}}, nil
	}})

	rules := []router.Rule{{Chain: "route", Kind: router.KindRun, Action: rule, Where: "cookies_test.go"}}
	r, err := router.Compile(rules, router.Builtins().With(registry), slog.New(slog.NewTextHandler(io.Discard, nil)))
	if err != nil {
		t.Fatal(err)
	}

	resp, req := httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil)
	req.RemoteAddr = "127.0.0.1:5"
	req.Header.Set("Authorization", "Negotiate dG9rZW4=")
	r.ServeHTTP(resp, req)
	cookie, _, _ := strings.Cut(resp.Header().Get("Set-Cookie"), ";")
	if cookie == "" {
		t.Fatal("response has no cookie")
	}
	return cookie
}

// A login cookie is valid on all nodes that share the cluster secret. A node without a secret must reject cookies,
// because they could be forged.
func TestLoginCookieIsValidOnNodesWithSecret(t *testing.T) {
	kt := keytab.New()
	if err := kt.AddEntry("HTTP/localhost", "TEST.LOCAL", "of the service", time.Now(), 1, 18); err != nil {
		t.Fatal(err)
	}

	path := filepath.Join(t.TempDir(), "http.keytab")
	text, _ := kt.Marshal()
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}

	rule := "spnego:HTTP@localhost,cookie=60,keytab=" + path
	runSim(t, func(w *simCluster) {
		w.rules = func(c *config.Config) {
			for _, action := range []string{rule, "return:200"} {
				c.Rules = append(c.Rules, router.Rule{Chain: "route", Kind: router.KindRun, Action: action, Where: "cookies_test.go"})
			}
		}

		all := w.start(3, func(b *simMachine) {
			if b.name == "n3" {
				b.cfg.Cluster.Secret = ""
			}
		})

		cookie := cookieOf(w.t, testKeys().Derive("login cookies"), rule)
		for i, want := range []int{200, 200, 401} {
			resp, req := httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil)
			req.RemoteAddr = "127.0.0.1:5"
			req.Header.Set("Cookie", cookie)
			all[i].running().Handler().ServeHTTP(resp, req)
			if resp.Code != want {
				w.t.Errorf("%s: status %d, want %d", all[i].name, resp.Code, want)
			}
		}
	})
}
