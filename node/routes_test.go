package node

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/getkin/kin-openapi/openapi3"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/host/apiserver"
)

// routesOfNode returns the routes that a running node has registered, and the tokens of netAPIConfig.
func routesOfNode(t *testing.T) (routes []host.Route, access apiserver.Access) {
	runSim(t, func(w *simCluster) {
		n := startNetAPI(w)[0].running()
		routes, access = n.host.Routes(), n.apiServer.access()
		for i := range routes {
			routes[i].StopTime = nil // it needs a running node
		}
	})
	return routes, access
}

// methodAndPath splits the pattern of rt. A route for all methods counts as GET.
func methodAndPath(rt host.Route) (method, path string) {
	if method, path, ok := strings.Cut(rt.Pattern, " "); ok {
		return method, path
	}
	return http.MethodGet, rt.Pattern
}

// The expected scopes are written out, so that a new or changed route fails until its access has been reviewed.
func TestEveryRouteRequiresItsScope(t *testing.T) {
	const read, use, limits, admin, nobody = "read use limits admin", "use limits admin", "limits admin", "admin", ""
	permitted := map[string]string{
		"/v1/status": read, "/metrics": read, "/livez": read, "/readyz": read, "/v1/limits": read,
		"/v1/cache": use, "/v1/limits/{name}/check": use, "/v1/forward-auth/{name}": use,
		"/v1/limits/top": limits, "/v1/limits/{name}/show": limits, "/v1/limits/{name}/reset": limits,
		"/v1/limits/{name}/set": limits, "/v1/limits/{name}/unset": limits,
		"/v1/limits/{name}/reserve": use, "/v1/reservations/{id}/settle": use,
		"/v1/limits/{name}/assign": limits, "/v1/limits/{name}/unassign": limits, "/v1/limits/{name}/import": limits, "/v1/limits/{name}/keys": limits,
		"/v1/limits/{name}/usage": limits, "/v1/limits/{name}/grant": limits, "/v1/limits/{name}/block": limits, "/v1/limits/{name}/unblock": limits,
		"/v1/drain": admin, "/v1/legions/{name}/step-down": admin, "/v1/members/{name}/forget": admin,
		"/v1/legions/{name}/clear": admin,
		"/v1/legions/{name}/stop":  admin, "/v1/legions/{name}/start": admin, "/v1/legions/{name}/pause": admin, "/v1/legions/{name}/resume": admin,
		"/v1/backup": admin, "/v1/auth/test": admin, "/v1/alarms/{name}": admin, "/v1/alarms/{name}/test": admin,
		"/v1/crons/{name}/runs": admin, "/v1/crons/{name}/run": admin, "/v1/crons/{name}/disable": admin, "/v1/crons/{name}/enable": admin,
		"/v1/events": read, "/v1/daemons": read, "/v1/daemons/{name}/logs": admin, "/v1/daemons/{name}/restart": admin,
		"/v1/legions/{name}/lord":   read + " anonymous wrong",
		"/v1/upgrade":               nobody,
		"/v1/members/{name}/status": nobody, "/v1/members/{name}/reload": nobody, "/v1/members/{name}/upgrade": nobody, "/v1/rollout": nobody,
		"/v1/rollout/upstream": nobody, "/v1/rollout/unconfirmed": nobody, "/v1/rollout/unconfirmed/set": nobody, "/v1/leave": admin,
		"/v1/token": read, "/v1/limits/counts": read, "/v1/limits/history": read, "/v1/members/{name}/drain": admin,
		"/v1/locks": read, "/v1/locks/stop": admin, "/v1/locks/acquire": nobody, "/v1/locks/renew": nobody, "/v1/locks/release": nobody, "/v1/clock": nobody,
		"/v1/undeclared": nobody,
	}

	table, access := routesOfNode(t)
	table = append(table, host.Route{Pattern: "GET /v1/undeclared"})
	if len(table) != len(permitted) {
		t.Errorf("the table has %d routes, but the test expects %d", len(table), len(permitted))
	}

	var reached bool
	for i := range table {
		table[i].Handle = func(*host.Request) (any, error) { reached = true; return nil, nil }
	}
	h := apiserver.NetworkHandler(table, access)

	for _, rt := range table {
		method, path := methodAndPath(rt)
		clients, ok := permitted[path]
		if !ok {
			t.Errorf("%s is not listed in this test", path)
		}

		for _, client := range []string{"anonymous", "wrong", "read", "use", "limits", "admin"} {
			r := httptest.NewRequest(method, strings.Replace(path, "{name}", "x", 1), nil)
			want := http.StatusUnauthorized
			switch client {
			case "read", "use", "limits", "admin":
				want = http.StatusForbidden
				fallthrough
			case "wrong":
				if strings.HasPrefix(path, "/v1/forward-auth/") {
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
				t.Errorf("%s as %s: status %d, handler called: %v; want %d", path, client, w.Code, reached, want)
			}
			if challenged := w.Header().Get("WWW-Authenticate") != ""; challenged != (want == http.StatusUnauthorized) {
				t.Errorf("%s as %s: status %d with challenge: %v", path, client, w.Code, challenged)
			}
		}
	}
}

// The permitted paths are written out, so that a new route cannot reach containers unnoticed. No token widens the access.
func TestAppSocketPermitsOnlyLocksAndScopeUse(t *testing.T) {
	permitted := strings.Fields(`/livez /metrics /readyz /v1/cache /v1/clock /v1/daemons /v1/events /v1/forward-auth/{name}
		/v1/legions/{name}/lord /v1/limits /v1/limits/counts /v1/limits/history /v1/limits/{name}/check /v1/limits/{name}/reserve
		/v1/locks /v1/locks/acquire /v1/locks/release /v1/locks/renew /v1/reservations/{id}/settle /v1/status /v1/token`)
	table, _ := routesOfNode(t)
	table = append(table, host.Route{Pattern: "GET /v1/undeclared"})
	var reached []string

	for i, rt := range table {
		_, path := methodAndPath(rt)
		table[i].Handle = func(r *host.Request) (any, error) {
			if reached = append(reached, path); r.Scope.Permits(host.ScopeAdmin) {
				t.Errorf("%s: the handler may reveal commands and stored values", path)
			}
			return nil, nil
		}
	}

	h := apiserver.AppHandler(table)
	for _, rt := range table {
		method, path := methodAndPath(rt)
		w := httptest.NewRecorder()
		h.ServeHTTP(w, apiRequest(method+" "+strings.Replace(path, "{name}", "x", 1), "", "Authorization", "Bearer admin-secret", "Cohort-Token", "admin-secret"))
		if !slices.Contains(permitted, path) && w.Code != http.StatusForbidden {
			t.Errorf("%s: status %d, want 403", path, w.Code)
		}
	}

	if slices.Sort(reached); !slices.Equal(reached, permitted) {
		t.Errorf("the app socket permits\n%v\nwant\n%v", reached, permitted)
	}
}

func TestOpenAPIListsEveryRouteWithItsScope(t *testing.T) {
	doc, err := openapi3.NewLoader().LoadFromFile("../api/openapi.yaml")
	if err != nil {
		t.Fatal(err)
	}

	documented, served := map[string]any{}, map[string]any{}
	for path, item := range doc.Paths.Map() {
		for method, op := range item.Operations() {
			documented[method+" "+path] = op.Extensions["x-scope"]
		}
	}

	routes, _ := routesOfNode(t)
	for _, rt := range routes {
		method, path := methodAndPath(rt)
		served[method+" "+path] = rt.Scope.String()
	}
	if !maps.Equal(documented, served) {
		t.Errorf("openapi.yaml has\n%v\nbut the server has\n%v", documented, served)
	}
}

// The client waits slightly longer than these timeouts.
func TestRoutesHaveTheirTimeoutsAndGates(t *testing.T) {
	want := map[time.Duration]string{
		api.LimitTimeout:    "assign block grant import reset set settle show top unassign unblock unset usage",
		api.TestTimeout:     "metrics test test",
		api.HandoverTimeout: "drain drain leave pause reload resume start step-down stop upgrade upgrade",
		api.BackupTimeout:   "backup",

		api.MaxLimitWait + 2*api.LimitTimeout: "check forward-auth reserve",
	}

	routes, _ := routesOfNode(t)
	names, gated := map[time.Duration][]string{}, []string{}
	for _, rt := range routes {
		name := filepath.Base(strings.TrimSuffix(rt.Pattern, "/{name}"))
		if names[rt.Timeout] = append(names[rt.Timeout], name); rt.Gated {
			gated = append(gated, name)
		}
	}

	sorted := func(names []string) string { return strings.Join(slices.Sorted(slices.Values(names)), " ") }
	for timeout, want := range want {
		if got := sorted(names[timeout]); got != want {
			t.Errorf("routes with the timeout %v: %s, want %s", timeout, got, want)
		}
	}

	if got := sorted(gated); got != "cache check reserve restart settle" {
		t.Errorf("gated routes: %s, want cache check reserve restart settle", got)
	}
}

func TestLordEndpointNeedsNoToken(t *testing.T) {
	runSim(t, func(w *simCluster) {
		lord := startNetAPI(w)[2]
		w.wantLord(20*time.Second, lord)
		for legion, want := range map[string]int{"blue": http.StatusOK, "other": http.StatusServiceUnavailable} {
			for _, method := range []string{http.MethodGet, http.MethodHead} {
				if got := lord.serveAPI(apiRequest(method+" /v1/legions/"+legion+"/lord", "")); got.Code != want {
					t.Errorf("%s for legion %s = %d, want %d", method, legion, got.Code, want)
				}
			}
		}
	})
}

func TestUseScopePermitsOnlyCacheArithmetic(t *testing.T) {
	runSim(t, func(w *simCluster) {
		b := startNetAPI(w)[0]
		for verbs, want := range map[string]bool{"inc dec mul div": false, "get exists set update num del clear INC new": true} {
			for verb := range strings.FieldsSeq(verbs) {
				for scope, forbidden := range map[string]bool{"use": want, "admin": false} {
					got := b.serveAPI(apiRequest("POST /v1/cache", fmt.Sprintf(`{"verb":%q,"key":"k"}`, verb), "Authorization", "Bearer "+scope+"-secret"))
					if (got.Code == http.StatusForbidden) != forbidden || got.Code == http.StatusUnauthorized {
						t.Errorf("%s with the scope %s = %d, want 403: %v", verb, scope, got.Code, forbidden)
					}
				}
			}
		}
	})
}
