package auth

import (
	"context"
	"fmt"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/router"
)

// cookieBackend accepts any token for at most ten hours. Tests use it with session cookies enabled.
type cookieBackend struct {
	BackendOptions
	negotiateBackend
}

func (b cookieBackend) Authenticate(context.Context, Credentials) Result {
	return Result{Outcome: Accept, User: "alice", Groups: []string{"staff", "ops"}, Until: time.Now().Add(10 * time.Hour)}
}

// cookieNode simulates a node with a cookie key. An empty key gives a standalone node.
type cookieNode struct {
	t     *testing.T
	rules *router.Router
}

func newCookieNode(t *testing.T, key string, actions ...string) cookieNode {
	stack := New(Config{})
	if key != "" {
		stack.SetCookieKey([]byte(key))
	}
	registry := stack.Registry(map[string]BackendFactory{"sessions": func(args string, _ *router.RuleScope) (Authenticator, error) {
		last, _ := time.ParseDuration(strings.SplitN(args, ",", 2)[0])
		return cookieBackend{BackendOptions: BackendOptions{Cookie: last}}, nil
	}})
	return cookieNode{t, newTestRouter(t, Basic(stack).With(registry), append(actions, "addvar:REMOTE_USER=${REMOTE_USER} ${REMOTE_GROUPS} ${HTTP_COOKIE}")...)}
}

// get sends a request and returns the status and body, and the cookie that the response sets.
func (n cookieNode) get(from, cookie, authorization string) (answer, given string, w *httptest.ResponseRecorder) {
	n.t.Helper()
	req := httptest.NewRequest("GET", "/", nil)
	req.RemoteAddr = from + ":4711"
	if cookie != "" {
		req.Header.Set("Cookie", cookie)
	}

	if authorization != "" {
		req.Header.Set("Authorization", authorization)
	}
	w = httptest.NewRecorder()
	n.rules.ServeHTTP(w, req)
	given, _, _ = strings.Cut(w.Header().Get("Set-Cookie"), ";")
	return fmt.Sprintf("%d %s", w.Code, w.Body), given, w
}

const localAddr, negotiateHeader = "127.0.0.1", "Negotiate dG9rZW4="

func TestSessionCookieValidation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const key, rule = "of the cluster", "sessions:1h,a"
		n := newCookieNode(t, key, rule)
		_, cookie, w := n.get(localAddr, "", negotiateHeader)
		if text := w.Header().Get("Set-Cookie"); !strings.HasPrefix(cookie, "__Host-cohort-") || !strings.HasSuffix(text, "; Path=/; Max-Age=3600; HttpOnly; Secure; SameSite=Strict") {
			t.Fatalf("Set-Cookie: %s", text)
		}

		name, value, _ := strings.Cut(cookie, "=")
		parts := strings.Split(value, ".")
		forged := func(i int, text string) string {
			all := strings.Split(value, ".")
			all[i] = text
			return name + "=" + strings.Join(all, ".")
		}

		_, foreign, _ := newCookieNode(t, key, "sessions:1h,b").get(localAddr, "", negotiateHeader)
		const yes, no = "200 [alice staff,ops ]", "401 Unauthorized"
		for value, tt := range map[string]struct {
			node          cookieNode
			from, cookie  string
			authorization string
			want          string
		}{
			"again":                                  {n, localAddr, cookie, "", yes},
			"on another node":                        {newCookieNode(t, key, rule), localAddr, cookie, "", yes},
			"the -next form of the rule":             {newCookieNode(t, key, "sessions-next:1h,a"), localAddr, cookie, "", yes},
			"without":                                {n, localAddr, "", "", no},
			"other cookies are forwarded":            {n, localAddr, "a=1; " + cookie + "; b=2", "", "200 [alice staff,ops a=1; b=2]"},
			"cookie is removed when a token is sent": {n, localAddr, "a=1; " + cookie, negotiateHeader, "200 [alice staff,ops a=1]"},
			"different cluster key":                  {newCookieNode(t, "another", rule), localAddr, cookie, "", no},
			"standalone node":                        {newCookieNode(t, "", rule), localAddr, cookie, "", no},
			"cookie of another rule":                 {n, localAddr, foreign, "", no},
			"renamed cookie of another rule":         {n, localAddr, name + foreign[strings.Index(foreign, "="):], "", no},
			"from another address":                   {n, "127.0.0.2", cookie, "", no},
			"forged expiry":                          {n, localAddr, forged(0, "zzzzzzz"), "", no},
			"forged user":                            {n, localAddr, forged(1, encodeBase64URL("root")), "", no},
			"forged groups":                          {n, localAddr, forged(2, encodeBase64URL("staff,ops,root")), "", no},
			"wrong MAC":                              {n, localAddr, forged(3, encodeBase64URL(strings.Repeat("x", 32))), "", no},
			"missing MAC":                            {n, localAddr, name + "=" + strings.Join(parts[:3], "."), "", no},
			"Authorization header takes precedence":  {n, localAddr, cookie, basicHeader("a", "b"), no},
			"cookies disabled":                       {newCookieNode(t, key, "sessions:0s"), localAddr, cookie, "", no},
		} {
			if got, _, _ := tt.node.get(tt.from, tt.cookie, tt.authorization); got != tt.want {
				t.Errorf("%s: %s, want %s", value, got, tt.want)
			}
		}

		if _, given, w := n.get(localAddr, cookie, ""); given != "" || w.Header().Get("Cache-Control") != "private" {
			t.Errorf("cookie login: response headers are %v, want no new cookie and Cache-Control: private", w.Header())
		}
		if _, given, _ := n.get("192.0.2.1", "", negotiateHeader); given != "" {
			t.Errorf("cookie %s was issued over an insecure connection", given)
		}

		time.Sleep(time.Hour - time.Second)
		if got, _, _ := n.get(localAddr, cookie, ""); got != yes {
			t.Errorf("just before expiry: %s", got)
		}
		time.Sleep(time.Second)
		if got, _, _ := n.get(localAddr, cookie, ""); got != no {
			t.Errorf("at expiry: %s, want %s", got, no)
		}
	})
}

// A browser sends the session cookie to every path on the host. The handlers of those paths must not see it.
func TestSessionCookieIsHiddenFromApplications(t *testing.T) {
	n := newCookieNode(t, "", "sessions:1h")
	_, cookie, _ := n.get(localAddr, "", negotiateHeader)
	stack := New(Config{})
	registry := stack.Registry(map[string]BackendFactory{"sessions": func(string, *router.RuleScope) (Authenticator, error) {
		return cookieBackend{BackendOptions: BackendOptions{Cookie: time.Hour}}, nil
	}})

	s, err := router.Compile([]router.Rule{
		{Chain: "route", Kind: router.KindMatch, Test: "^/private", Action: "sessions:1h", Where: "app.ini:1"},
		{Chain: "route", Kind: router.KindRun, Action: "send:[${HTTP_COOKIE}]", Where: "app.ini:2"},
	}, router.Builtins().With(registry), discardLogger)
	if err != nil {
		t.Fatal(err)
	}

	req, w := httptest.NewRequest("GET", "/public", nil), httptest.NewRecorder()
	req.Header["Cookie"] = []string{"a=1; " + cookie, "b=2"}
	if s.ServeHTTP(w, req); w.Body.String() != "[a=1; b=2]" {
		t.Errorf("application on another path received cookies %s", w.Body)
	}
}

// A session cookie must not outlive the credentials for which it was issued.
func TestSessionCookieExpiresWithCredentials(t *testing.T) {
	n := newCookieNode(t, "", "sessions:100h")
	if _, _, w := n.get(localAddr, "", negotiateHeader); !regexp.MustCompile(`Max-Age=3599\d(;|$)`).MatchString(w.Header().Get("Set-Cookie")) {
		t.Errorf("Set-Cookie: %s, want ten hours", w.Header().Get("Set-Cookie"))
	}
}
