//go:build integration

package operations

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/headless"
	"github.com/cohortd/cohort/internal/testenv"
)

// A proxy adds the address to the status, because a real one would change the machine's network.
func TestDashboardShowsFloatingAddressAndAwaitedMoveInBrowser(t *testing.T) {
	b := headless.Start(t)
	addr := testenv.FreeAddr(t)
	c := harness.NewCluster(t, 1, "[cohort]\napi-token = admin:a-token-of-the-administrator\n", func(int) []string {
		return []string{"--legion", "web 100", "--api", addr}
	})
	c.StartAll()
	c.WaitReady()

	mux := http.NewServeMux()
	mux.Handle("/", httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: addr}))
	mux.HandleFunc("/v1/status", func(w http.ResponseWriter, _ *http.Request) {
		s, err := c.Nodes[0].Status()
		if err != nil || len(s.Legions) == 0 || len(s.Health.Legions) == 0 {
			http.Error(w, "no status", http.StatusServiceUnavailable)
			return
		}

		s.Health.Legions[0].Addresses = []string{"192.0.2.100/24"}
		waiting := api.LegionMember{Node: "n2", AwaitsMove: "daemon job is still in legion old on n1"}
		s.Legions[0].Members = append(s.Legions[0].Members, waiting)
		_ = json.NewEncoder(w).Encode(s) // the browser may have disconnected
	})
	proxy := httptest.NewServer(mux)
	defer proxy.Close()

	b.Page.MustNavigate(proxy.URL + "/#token=a-token-of-the-administrator")
	b.Await("[data-legion=web] [data-address]", "192.0.2.100/24")
	b.Await("[data-legion=web]", "n2 cannot become lord yet: daemon job is still in legion old on n1")
	b.Page.MustNavigate("about:blank")
}
