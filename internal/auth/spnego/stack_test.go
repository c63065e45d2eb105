package spnego

import (
	"encoding/base64"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/router"
)

// newTestRouter returns a router that runs the actions and then echoes the client's identity.
func newTestRouter(t *testing.T, stack *auth.Stack, registry router.Registry, actions ...string) *router.Router {
	t.Helper()
	t.Cleanup(func() { stack.Close() })
	var rules []router.Rule
	for _, action := range append(actions, "clearheaders:200 OK", "send:[${REMOTE_USER} ${AUTH_TYPE} ${HTTP_AUTHORIZATION}]", "break:") {
		rules = append(rules, router.Rule{Chain: "route", Kind: router.KindRun, Action: action, Where: "app.ini:1"})
	}
	s, err := router.Compile(rules, router.Builtins().With(registry), slog.New(slog.NewTextHandler(io.Discard, nil)))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func get(s http.Handler, authorization string) *httptest.ResponseRecorder {
	req := httptest.NewRequest("GET", "/", nil)
	if authorization != "" {
		req.Header.Set("Authorization", authorization)
	}
	w := httptest.NewRecorder()
	s.ServeHTTP(w, req)
	return w
}

func negotiate(token []byte) string { return "Negotiate " + base64.StdEncoding.EncodeToString(token) }

// Checks the status, body and challenges that an HTTP client receives for each kind of token.
func TestResponsesThroughRouter(t *testing.T) {
	other := validEntry
	other.service = "HTTP/other"
	path := writeKeytab(t, validEntry, other)
	stack := auth.New(auth.Config{})
	registry := auth.Basic(stack).With(Registry(stack, nil, nil))
	localhost, elsewhere := "HTTP@localhost,keytab="+path, "HTTP@other,keytab="+path
	forOther := func(f *testToken) { f.service = "HTTP/other" }

	for name, tt := range map[string]struct {
		rules      []string
		header     string
		status     int
		body       string
		challenges []string // nil means that a response token is expected
	}{
		"no header":            {[]string{"spnego:" + localhost}, "", 401, "Unauthorized", []string{"Negotiate"}},
		"a ticket":             {[]string{"spnego:" + localhost}, negotiate(newTestToken(t).spnego()), 200, "[alice@TEST.LOCAL Negotiate ]", nil},
		"without padding":      {[]string{"spnego:" + localhost}, strings.TrimRight(negotiate(newTestToken(t).spnego()), "="), 200, "[alice@TEST.LOCAL Negotiate ]", nil},
		"in lower case":        {[]string{"spnego:" + localhost}, strings.Replace(negotiate(newTestToken(t).spnego()), "Neg", "neg", 1), 200, "[alice@TEST.LOCAL Negotiate ]", nil},
		"garbage":              {[]string{"spnego:" + localhost}, negotiate([]byte("garbage")), 401, "Unauthorized", []string{"Negotiate"}},
		"no base64":            {[]string{"spnego:" + localhost}, "Negotiate !", 401, "Unauthorized", []string{"Negotiate"}},
		"no token":             {[]string{"spnego:" + localhost}, "Negotiate ", 401, "Unauthorized", []string{"Negotiate"}},
		"another scheme":       {[]string{"spnego:" + localhost}, "Basic YTpi", 401, "Unauthorized", []string{"Negotiate"}},
		"raw NTLM":             {[]string{"spnego:" + localhost}, "NTLM TlRMTVNTUAAB", 401, "Unauthorized", []string{"Negotiate"}},
		"NTLM first":           {[]string{"spnego:" + localhost}, negotiate(initToken(t, []oid{oidNTLM, oidKerberos}, []byte("x"), nil)), 401, "Unauthorized", nil},
		"NTLM first, and next": {[]string{"spnego-next:" + localhost, "basicauth:R,a:b"}, negotiate(initToken(t, []oid{oidNTLM, oidKerberos}, []byte("x"), nil)), 401, "Unauthorized", nil},
		"both challenges":      {[]string{"spnego-next:" + localhost, "basicauth:R,a:b"}, "", 401, "Unauthorized", []string{"Negotiate", `Basic realm="R"`}},
		"a password instead":   {[]string{"spnego-next:" + localhost, "basicauth:R,a:b"}, "Basic YTpi", 200, "[a Basic Basic YTpi]", []string{}},
		"the second service":   {[]string{"spnego-next:" + localhost, "spnego:" + elsewhere}, negotiate(newTestToken(t, forOther).spnego()), 200, "[alice@TEST.LOCAL Negotiate ]", nil},
		"neither of them":      {[]string{"spnego-next:" + localhost, "spnego:" + localhost}, negotiate(newTestToken(t, forOther).spnego()), 401, "Unauthorized", []string{"Negotiate"}},
		"not this realm":       {[]string{"spnego:" + localhost + ",realm=OTHER"}, negotiate(newTestToken(t).spnego()), 403, "Forbidden", []string{}},
		"header not stripped":  {[]string{"spnego:" + localhost + ",strip=off", "addvar:HTTP_AUTHORIZATION=there"}, negotiate(newTestToken(t).spnego()), 200, "[alice@TEST.LOCAL Negotiate there]", nil},
	} {
		w := get(newTestRouter(t, stack, registry, tt.rules...), tt.header)
		if w.Code != tt.status || w.Body.String() != tt.body {
			t.Errorf("%s: %d %q, want %d %q", name, w.Code, w.Body, tt.status, tt.body)
		}

		got := w.Header()["Www-Authenticate"]
		if tt.challenges == nil {
			if len(got) != 1 {
				t.Fatalf("%s: the response is %q", name, got)
			}
			parseResponseHeader(t, got[0])
		} else if !slices.Equal(got, tt.challenges) {
			t.Errorf("%s: the challenges are %q, want %q", name, got, tt.challenges)
		}
	}
}

// The response token is sent whatever the final status of the request.
func TestAPRepIsSentWithEveryStatus(t *testing.T) {
	stack := auth.New(auth.Config{})
	registry := Registry(stack, nil, nil)
	rule := "spnego:HTTP@localhost,keytab=" + writeKeytab(t, validEntry)
	for action, status := range map[string]int{"redirect:/x": 302, "break:403 Forbidden": 403, "break:404 Not Found": 404, "last:": 404} {
		f := newTestToken(t)
		w := get(newTestRouter(t, stack, registry, rule, action), negotiate(f.spnego()))
		if w.Code != status {
			t.Errorf("%s is %d, want %d", action, w.Code, status)
		}
		f.openAPRep(parseResponseHeader(t, w.Header().Get("WWW-Authenticate")).token)
	}
}

// panickingCrypto is a cryptoProvider that panics on decryption.
type panickingCrypto struct{ gokrb5Crypto }

func (panickingCrypto) decrypt(encryptionKey, uint32, []byte) ([]byte, error) {
	panic("slice bounds out of range")
}

// A panic while parsing client input rejects that login and is counted.
func TestPanicRejectsTokenAndIsCounted(t *testing.T) {
	stack := auth.New(auth.Config{})
	registry := stack.Registry(map[string]auth.BackendFactory{"spnego": func(args string, _ *router.RuleScope) (auth.Authenticator, error) {
		b, err := newBackend(args, NewLocalReplayCache(), nil)
		b.crypto = panickingCrypto{}
		return b, err
	}})

	s := newTestRouter(t, stack, registry, "spnego:HTTP@localhost,keytab="+writeKeytab(t, validEntry))
	if w := get(s, negotiate(newTestToken(t).spnego())); w.Code != 401 {
		t.Errorf("a panic returned %d, want 401", w.Code)
	}
	if got := stack.Stats(); len(got) != 1 || got[0].Panics != 1 || got[0].Rejected != 1 {
		t.Errorf("Stats = %+v, want one panic and one rejected", got)
	}
}
