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

// cookieBackend lets in whoever presents a token, for ten hours at most, and wants clients to come again by cookies.
type cookieBackend struct {
	Common
	negotiateBackend
}

func (s cookieBackend) Authenticate(context.Context, Credentials) Result {
	return Result{Outcome: Accept, User: "alice", Groups: []string{"staff", "ops"}, Until: time.Now().Add(10 * time.Hour)}
}

// cookieNode is one of those that have the key, "" for one that is alone.
type cookieNode struct {
	t     *testing.T
	rules *router.Router
}

func newCookieNode(t *testing.T, key string, actions ...string) cookieNode {
	stack := New(Config{})
	if key != "" {
		stack.KeepCookies([]byte(key))
	}
	menu := stack.Menu(map[string]Build{"sessions": func(args string, _ *router.Scope) (Authenticator, error) {
		last, _ := time.ParseDuration(strings.SplitN(args, ",", 2)[0])
		return cookieBackend{Common: Common{Cookie: last}}, nil
	}})
	return cookieNode{t, newTestRouter(t, Basic(stack).With(menu), append(actions, "addvar:REMOTE_USER=${REMOTE_USER} ${REMOTE_GROUPS} ${HTTP_COOKIE}")...)}
}

// get gives the status and the body, and the cookie of the answer.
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
			"again":                      {n, localAddr, cookie, "", yes},
			"on another node":            {newCookieNode(t, key, rule), localAddr, cookie, "", yes},
			"the -next form of the rule": {newCookieNode(t, key, "sessions-next:1h,a"), localAddr, cookie, "", yes},
			"without":                    {n, localAddr, "", "", no},
			"others are passed on":       {n, localAddr, "a=1; " + cookie + "; b=2", "", "200 [alice staff,ops a=1; b=2]"},
			"and not with a token":       {n, localAddr, "a=1; " + cookie, negotiateHeader, "200 [alice staff,ops a=1]"},
			"of somebody else's cluster": {newCookieNode(t, "another", rule), localAddr, cookie, "", no},
			"of a node that is alone":    {newCookieNode(t, "", rule), localAddr, cookie, "", no},
			"of another rule":            {n, localAddr, foreign, "", no},
			"under this rule's name":     {n, localAddr, name + foreign[strings.Index(foreign, "="):], "", no},
			"from another address":       {n, "127.0.0.2", cookie, "", no},
			"of a later end":             {n, localAddr, forged(0, "zzzzzzz"), "", no},
			"of another user":            {n, localAddr, forged(1, encodeBase64URL("root")), "", no},
			"with more groups":           {n, localAddr, forged(2, encodeBase64URL("staff,ops,root")), "", no},
			"with another seal":          {n, localAddr, forged(3, encodeBase64URL(strings.Repeat("x", 32))), "", no},
			"without a seal":             {n, localAddr, name + "=" + strings.Join(parts[:3], "."), "", no},
			"a password is asked for":    {n, localAddr, cookie, basicHeader("a", "b"), no},
			"no rule wants cookies":      {newCookieNode(t, key, "sessions:0s"), localAddr, cookie, "", no},
		} {
			if got, _, _ := tt.node.get(tt.from, tt.cookie, tt.authorization); got != tt.want {
				t.Errorf("%s: %s, want %s", value, got, tt.want)
			}
		}
		if _, given, w := n.get(localAddr, cookie, ""); given != "" || w.Header().Get("Cache-Control") != "private" {
			t.Errorf("by a cookie: the answer has the head %v, want no other cookie, and no cache that keeps it for all", w.Header())
		}
		if _, given, _ := n.get("192.0.2.1", "", negotiateHeader); given != "" {
			t.Errorf("over a network in the clear %s is given", given)
		}
		time.Sleep(time.Hour - time.Second)
		if got, _, _ := n.get(localAddr, cookie, ""); got != yes {
			t.Errorf("shortly before the end: %s", got)
		}
		time.Sleep(time.Second)
		if got, _, _ := n.get(localAddr, cookie, ""); got != no {
			t.Errorf("at the end: %s, want %s", got, no)
		}
	})
}

// A browser sends the cookie to all paths of the host. What answers there does not get to see it.
func TestSessionCookieIsHiddenFromApplications(t *testing.T) {
	n := newCookieNode(t, "", "sessions:1h")
	_, cookie, _ := n.get(localAddr, "", negotiateHeader)
	stack := New(Config{})
	menu := stack.Menu(map[string]Build{"sessions": func(string, *router.Scope) (Authenticator, error) {
		return cookieBackend{Common: Common{Cookie: time.Hour}}, nil
	}})
	s, err := router.Compile([]router.Rule{
		{Table: "route", Kind: router.Match, Test: "^/private", Action: "sessions:1h", Where: "app.ini:1"},
		{Table: "route", Kind: router.Run, Action: "send:[${HTTP_COOKIE}]", Where: "app.ini:2"},
	}, router.Core().With(menu), discardLogger)
	if err != nil {
		t.Fatal(err)
	}
	req, w := httptest.NewRequest("GET", "/public", nil), httptest.NewRecorder()
	req.Header["Cookie"] = []string{"a=1; " + cookie, "b=2"}
	if s.ServeHTTP(w, req); w.Body.String() != "[a=1; b=2]" {
		t.Errorf("an application elsewhere sees %s", w.Body)
	}
}

// A cookie does not outlive what it was given for.
func TestSessionCookieExpiresWithCredentials(t *testing.T) {
	n := newCookieNode(t, "", "sessions:100h")
	if _, _, w := n.get(localAddr, "", negotiateHeader); !regexp.MustCompile(`Max-Age=3599\d(;|$)`).MatchString(w.Header().Get("Set-Cookie")) {
		t.Errorf("Set-Cookie: %s, want ten hours", w.Header().Get("Set-Cookie"))
	}
}
