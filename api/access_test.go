package api

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// testAccess has the tokens read-secret, use-secret and admin-secret. Its dashboard
// has every file whose name does not contain "missing".
func testAccess(t *testing.T) Access {
	t.Helper()
	a := Access{}
	a.Dashboard = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "missing") {
			http.NotFound(w, r)
			return
		}
		fmt.Fprint(w, "file", strings.Repeat(" ", 16<<10)) // larger than the server's write buffer
	})
	for _, scope := range []string{"read", "use", "admin"} {
		token, err := ParseToken(scope + ":" + scope + "-secret")
		if err != nil {
			t.Fatal(err)
		}
		a.Tokens = append(a.Tokens, token)
	}
	return a
}

// sendAs sends a request with the bearer token of the named scope, or with none if scope is empty.
func sendAs(h http.Handler, scope, method, path, body string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	if scope != "" {
		r.Header.Set("Authorization", "Bearer "+scope+"-secret")
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

// The expected scopes are written out, so that a new or changed route fails until its access has been reviewed.
func TestEveryRouteRequiresItsScope(t *testing.T) {
	const read, use, admin, nobody = "read use admin", "use admin", "admin", ""
	permitted := map[string]string{
		"/v1/status": read, "/metrics": read, "/livez": read, "/readyz": read, "/v1/limits": read,
		"/v1/cache": use, "/v1/limits/{name}/check": use, "/v1/forward-auth/{name}": use,
		"/v1/limits/top": admin, "/v1/limits/{name}/show": admin, "/v1/limits/{name}/reset": admin,
		"/v1/limits/{name}/set": admin, "/v1/limits/{name}/unset": admin,
		"/v1/drain": admin, "/v1/legions/{name}/step-down": admin, "/v1/members/{name}/forget": admin,
		"/v1/legions/{name}/clear": admin,
		"/v1/backup":               admin, "/v1/auth/test": admin, "/v1/alarms/{name}": admin, "/v1/alarms/{name}/test": admin,
		"/v1/crons/{name}/runs": admin, "/v1/crons/{name}/run": admin,
		"/v1/events": read, "/v1/daemons": read, "/v1/daemons/{name}/logs": admin, "/v1/daemons/{name}/restart": admin,
		"/v1/legions/{name}/lord":   read + " anonymous wrong",
		"/v1/upgrade":               nobody,
		"/v1/members/{name}/status": nobody, "/v1/members/{name}/reload": nobody, "/v1/leave": admin,
		"/v1/token": read, "/v1/limits/counts": read, "/v1/members/{name}/drain": admin,
		"/v1/undeclared": nobody,
	}
	table := append(routes(nil), route{method: http.MethodGet, path: "/v1/undeclared"})
	if len(table) != len(permitted) {
		t.Errorf("the table has %d routes, but the test expects %d", len(table), len(permitted))
	}
	var reached bool
	for i := range table {
		table[i].handle = func(context.Context, *http.Request, Node) (any, error) { reached = true; return nil, nil }
	}
	h := newHandler(nil, table, testAccess(t).authenticate)
	for _, rt := range table {
		clients, ok := permitted[rt.path]
		if !ok {
			t.Errorf("%s is not listed in this test", rt.path)
		}
		for _, client := range []string{"anonymous", "wrong", "read", "use", "admin"} {
			r := httptest.NewRequest(rt.method, strings.Replace(rt.path, "{name}", "x", 1), nil)
			want := http.StatusUnauthorized
			switch client {
			case "read", "use", "admin":
				want = http.StatusForbidden
				fallthrough
			case "wrong":
				if strings.HasPrefix(rt.path, "/v1/forward-auth/") {
					r.Header.Set("Cohort-Token", client+"-secret")
				} else {
					r.Header.Set("Authorization", "Bearer "+client+"-secret")
				}
			}
			if strings.Contains(clients, client) {
				want = http.StatusOK
			}
			w := httptest.NewRecorder()
			reached = false
			h.ServeHTTP(w, r)
			if w.Code != want || reached != (want == http.StatusOK) {
				t.Errorf("%s as %s: status %d, handler called: %v; want %d", rt.path, client, w.Code, reached, want)
			}
			if challenged := w.Header().Get("WWW-Authenticate") != ""; challenged != (want == http.StatusUnauthorized) {
				t.Errorf("%s as %s: status %d with challenge: %v", rt.path, client, w.Code, challenged)
			}
		}
	}
}

func (f *fakeNode) IsHealthyLord(legion string) bool { return legion == "web" }

func TestLordEndpointNeedsNoToken(t *testing.T) {
	h := NetworkHandler(&fakeNode{}, testAccess(t))
	for legion, want := range map[string]int{"web": http.StatusOK, "other": http.StatusServiceUnavailable} {
		for _, method := range []string{http.MethodGet, http.MethodHead} {
			if w := sendAs(h, "", method, "/v1/legions/"+legion+"/lord", ""); w.Code != want {
				t.Errorf("%s for legion %s = %d, want %d", method, legion, w.Code, want)
			}
		}
	}
}

func TestUnknownPathsAndMethodsRequireToken(t *testing.T) {
	h := NetworkHandler(&fakeNode{}, testAccess(t))
	for path, status := range map[string]int{"/v1/nothing": http.StatusNotFound, "/v1/status": http.StatusMethodNotAllowed} {
		if w := sendAs(h, "", http.MethodDelete, path, ""); w.Code != http.StatusUnauthorized {
			t.Errorf("DELETE %s without a token = %d, want 401", path, w.Code)
		}
		if w := sendAs(h, "read", http.MethodDelete, path, ""); w.Code != status {
			t.Errorf("DELETE %s with a token = %d, want %d", path, w.Code, status)
		}
	}
}

func TestOnlyDashboardFilesNeedNoToken(t *testing.T) {
	h := NetworkHandler(&fakeNode{}, testAccess(t))
	for _, tt := range []struct {
		scope, method, path string
		status              int
		body                string
	}{
		{"", "GET", "/", 200, "file"},
		{"wrong", "HEAD", "/assets/main.js", 200, "file"},
		{"", "POST", "/", 401, `{"kind":"unauthorized"`},
		{"", "GET", "/index.html", 401, `{"kind":"unauthorized"`},
		{"", "GET", "/assets/missing", 401, `{"kind":"unauthorized"`},
		{"", "GET", "/assets/missing%2f..%2f..%2fv1%2fstatus", 401, `{"kind":"unauthorized"`},
		{"read", "GET", "/assets/missing", 404, `{"kind":"not-found"`},
		{"read", "GET", "/index.html", 404, `{"kind":"not-found"`},
	} {
		if w := sendAs(h, tt.scope, tt.method, tt.path, ""); w.Code != tt.status || !strings.HasPrefix(w.Body.String(), tt.body) {
			t.Errorf("%s %s as %q = %d %.60s, want %d %s", tt.method, tt.path, tt.scope, w.Code, w.Body, tt.status, tt.body)
		}
	}
}

func TestTokenEndpointReturnsScope(t *testing.T) {
	h := NetworkHandler(&fakeNode{}, testAccess(t))
	for _, scope := range []string{"read", "use", "admin"} {
		if got, want := sendAs(h, scope, http.MethodGet, "/v1/token", "").Body.String(), `{"scope":"`+scope+"\"}\n"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestAuthorizationHeaderForms(t *testing.T) {
	access := testAccess(t)
	for header, want := range map[string]Scope{
		"Bearer use-secret": ScopeUse, "bearer  read-secret": ScopeRead,
		"": 0, "Bearer": 0, "Bearer ": 0, "use-secret": 0, "Basic use-secret": 0, "Bearer use-secre": 0,
		"Bearer use-secrets": 0, "Bearer USE-SECRET": 0, "Bearer use:use-secret": 0,
	} {
		if got := access.tokenScope(bearerToken(http.Header{"Authorization": {header}})); got != want {
			t.Errorf("Authorization: %s has the scope %s, want %s", header, got, want)
		}
	}
}

func TestUseScopePermitsOnlyCacheArithmetic(t *testing.T) {
	h := NetworkHandler(&fakeNode{}, testAccess(t))
	for verbs, want := range map[string]int{"inc dec mul div": 200, "get exists set update num del clear INC new": 403} {
		for verb := range strings.FieldsSeq(verbs) {
			body := fmt.Sprintf(`{"verb":%q,"key":"k"}`, verb)
			if w := sendAs(h, "use", http.MethodPost, "/v1/cache", body); w.Code != want {
				t.Errorf("%s with the scope use = %d, want %d", verb, w.Code, want)
			}
			if w := sendAs(h, "admin", http.MethodPost, "/v1/cache", body); w.Code != http.StatusOK {
				t.Errorf("%s with the scope admin = %d, want 200", verb, w.Code)
			}
		}
	}
}

// statusNode is a fakeNode with a fixed status.
type statusNode struct {
	*fakeNode
	status Status
}

func (n statusNode) Status() Status { return n.status }

func TestStatusHidesCommandsAndOutputBelowAdmin(t *testing.T) {
	h := NetworkHandler(statusNode{&fakeNode{}, Status{
		Daemons: []Daemon{{Name: "worker", Command: "private", Output: []string{"private"}}},
		Crons:   []CronJob{{Command: "private", LastRun: &CronRun{Output: []string{"private"}}}, {}},
	}}, testAccess(t))
	for _, tt := range []struct {
		scope string
		want  int
	}{{"read", 0}, {"use", 0}, {"admin", 4}} { // admin last: the node's own status must not have been modified
		body := sendAs(h, tt.scope, http.MethodGet, "/v1/status", "").Body.String()
		if strings.Count(body, "private") != tt.want || !strings.Contains(body, "worker") {
			t.Errorf("status with the scope %s = %s, want %d private values", tt.scope, body, tt.want)
		}
	}
}

// A token is either rejected without being quoted, or it authenticates with a scope that tokens may have.
func FuzzParseToken(f *testing.F) {
	for _, seed := range []string{"read:abc", "admin:a:b", "use:", "local:hunter2", "none:hunter2", "hunter2", "hunter2:read", "use:hunter2 x"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		token, err := ParseToken(text)
		if err != nil {
			if strings.Contains(err.Error(), "hunter2") {
				t.Errorf("ParseToken(%q) quotes the token: %v", text, err)
			}
			return
		}
		name, secret, _ := strings.Cut(text, ":")
		got := Access{Tokens: []Token{token}}.tokenScope(bearerToken(http.Header{"Authorization": {"Bearer " + secret}}))
		if got.String() != name || got < ScopeRead || got > ScopeAdmin {
			t.Errorf("ParseToken(%q) authenticates with the scope %s", text, got)
		}
	})
}

// fakeLimiter is a Limiter that refuses every request to the limit "full". A forward-auth refusal echoes the header.
type fakeLimiter struct{}

func (f *fakeNode) Limiter() Limiter { return fakeLimiter{} }

func (fakeLimiter) List() []Limit { return []Limit{} }

func (fakeLimiter) Counts(context.Context) LimitCounts { return LimitCounts{} }

func (fakeLimiter) Top(context.Context, string, int) (LimitTop, error) { return LimitTop{}, nil }

func (fakeLimiter) Check(_ context.Context, limits string, _ LimitCheckRequest) (LimitDecision, error) {
	return LimitDecision{Allowed: limits != "full"}, nil
}

func (fakeLimiter) CheckForwarded(_ context.Context, limits string, sub *http.Request) (ForwardAuthDecision, error) {
	body, err := json.Marshal(sub.Header)
	return ForwardAuthDecision{Allowed: limits != "full", Body: string(body)}, err
}

func (fakeLimiter) Show(context.Context, string, LimitKey) (LimitKeyState, error) {
	return LimitKeyState{}, nil
}
func (fakeLimiter) Reset(context.Context, string, LimitKey) error      { return nil }
func (fakeLimiter) ResetID(context.Context, string, string) error      { return nil }
func (fakeLimiter) Set(context.Context, string, LimitSetRequest) error { return nil }
func (fakeLimiter) Unset(context.Context, string, LimitKey) error      { return nil }

func TestForwardAuthTakesItsTokenOnlyFromCohortToken(t *testing.T) {
	h := NetworkHandler(&fakeNode{}, testAccess(t))
	const path, advice = "/v1/forward-auth/full", "Cohort-Token: TOKEN"
	for _, tt := range []struct {
		path   string
		header http.Header
		status int
		body   string // of a 429: the whole header that the limiter received
	}{
		{path, http.Header{"Cohort-Token": {"use-secret"}}, 429, "{}"},
		{path, http.Header{"Cohort-Token": {"use-secret"}, "Authorization": {"Bearer customer"}}, 429, `{"Authorization":["Bearer customer"]}`},
		{path, http.Header{"Cohort-Token": {"read-secret"}, "Authorization": {"Bearer admin-secret"}}, 403, "scope use"},
		{path, http.Header{"Authorization": {"Bearer admin-secret"}}, 401, advice},
		{path, http.Header{"Cohort-Token": {"Bearer use-secret"}}, 401, advice},
		{path, http.Header{"Cohort-Token": {"use-secret", "other"}}, 401, advice},
		{"/v1/status", http.Header{"Cohort-Token": {"admin-secret"}}, 401, "Authorization: Bearer TOKEN"},
	} {
		r, w := httptest.NewRequest(http.MethodGet, tt.path, nil), httptest.NewRecorder()
		r.Header = tt.header.Clone()
		if h.ServeHTTP(w, r); w.Code != tt.status || !strings.Contains(w.Body.String(), tt.body) {
			t.Errorf("%s with %v = %d %s, want %d and %s", tt.path, tt.header, w.Code, w.Body, tt.status, tt.body)
		}
	}
}

type fakeDaemons struct{ Daemons }

func (f *fakeNode) Events(context.Context, EventsRequest) EventList { return EventList{} }

func (f *fakeNode) Daemons() Daemons { return fakeDaemons{} }

func (fakeDaemons) List(context.Context) DaemonList {
	return DaemonList{Daemons: []Daemon{{Name: "web", Command: "serve hunter2", Output: []string{"hunter2"}}}}
}

func TestDaemonListShowsCommandsAndOutputOnlyToAdmin(t *testing.T) {
	h := NetworkHandler(&fakeNode{}, testAccess(t))
	for scope, want := range map[string]int{"read": 0, "use": 0, "admin": 2} {
		if body := sendAs(h, scope, http.MethodGet, "/v1/daemons", "").Body.String(); !strings.Contains(body, "web") || strings.Count(body, "hunter2") != want {
			t.Errorf("the scope %s received %s", scope, body)
		}
	}
}
