package apiserver

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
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

func TestUnknownPathsAndMethodsRequireToken(t *testing.T) {
	h := NetworkHandler(new(fakeNode).routes(), testAccess(t))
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
	h := NetworkHandler(new(fakeNode).routes(), testAccess(t))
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
	h := NetworkHandler(new(fakeNode).routes(), testAccess(t))
	for _, scope := range []string{"read", "use", "admin"} {
		if got, want := sendAs(h, scope, http.MethodGet, "/v1/token", "").Body.String(), `{"scope":"`+scope+"\"}\n"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestAuthorizationHeaderForms(t *testing.T) {
	access := testAccess(t)
	for header, want := range map[string]host.Scope{
		"Bearer use-secret": host.ScopeUse, "bearer  read-secret": host.ScopeRead,
		"": 0, "Bearer": 0, "Bearer ": 0, "use-secret": 0, "Basic use-secret": 0, "Bearer use-secre": 0,
		"Bearer use-secrets": 0, "Bearer USE-SECRET": 0, "Bearer use:use-secret": 0,
	} {
		if got := access.tokenScope(bearerToken(http.Header{"Authorization": {header}})); got != want {
			t.Errorf("Authorization: %s has the scope %s, want %s", header, got, want)
		}
	}
}

func TestStatusHidesCommandsAndOutputBelowAdmin(t *testing.T) {
	status := api.Status{
		Daemons: []api.Daemon{{Name: "worker", Command: "private", Output: []string{"private"}}},
		Crons:   []api.CronJob{{Command: "private", LastRun: &api.CronRun{Output: []string{"private"}}}, {}},
	}

	node := host.New()
	node.AddStatus(func(s *api.Status) { *s = status })
	h := NetworkHandler(node.Routes(), testAccess(t))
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
		if got.String() != name || got < host.ScopeRead || got > host.ScopeAdmin {
			t.Errorf("ParseToken(%q) authenticates with the scope %s", text, got)
		}
	})
}

func TestForwardAuthTakesItsTokenOnlyFromCohortToken(t *testing.T) {
	h := NetworkHandler(new(fakeNode).routes(), testAccess(t))
	const path, advice = "/v1/forward-auth/full", "Cohort-Token: TOKEN"
	for _, tt := range []struct {
		path   string
		header http.Header
		status int
		body   string // of a 200: the whole header that the route received
	}{
		{path, http.Header{"Cohort-Token": {"use-secret"}}, 200, "{}"},
		{path, http.Header{"Cohort-Token": {"use-secret"}, "Authorization": {"Bearer customer"}}, 200, `{"Authorization":["Bearer customer"]}`},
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
