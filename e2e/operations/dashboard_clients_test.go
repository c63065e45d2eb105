//go:build integration

package operations

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/headless"
	"github.com/cohortd/cohort/internal/testenv"
)

const clientsConfig = `[cohort]
api-token = admin:admin-secret-0123456789
limit = name=api,rate=20/s
`

// TestDashboardWithThirtyNodesInBrowser runs 3 voters and 27 clients, and kills three of the clients.
func TestDashboardWithThirtyNodesInBrowser(t *testing.T) {
	addr := testenv.FreeAddr(t)
	c := harness.NewCluster(t, 30, clientsConfig, func(i int) []string {
		if i < 3 {
			return []string{"--legion", fmt.Sprint("jobs ", 100*(i+1))}
		}
		if i%5 == 0 {
			return []string{"--cluster-role", "client", "--legion", "jobs 0"}
		}
		return []string{"--cluster-role", "client"}
	})

	all := c.Nodes
	n1 := all[0]
	n1.Args = append(n1.Args, "--api", addr)
	c.Nodes = all[:3] // for cluster-join and cluster-expect
	c.StartAll()
	c.WaitReady()
	for _, p := range all[3:] {
		p.Start()
		harness.WaitUntil(t, p.Name+" is healthy", func() bool { // one at a time, because all share the CPUs of one machine
			s, err := p.Status()
			return err == nil && s.Health.State == api.Healthy
		})
	}
	c.Nodes = all

	b := headless.Start(t)
	b.Page.MustNavigate("http://" + addr + "/#token=admin-secret-0123456789")
	b.Await(`[data-clients="27"]`, "27 clients")
	killed := []*harness.Node{all[4], all[11], all[28]}
	for _, p := range killed {
		p.Kill()
	}

	b.Await("[data-health=healthy] [data-notice=clients-down]", "n5, n12, n29")
	b.Await(`[data-clients="24"]`, "24 clients")
	if lanes := b.Page.MustElements(".lane-name"); len(lanes) != 3 {
		t.Errorf("the legion has %d lanes, want one for each voter", len(lanes))
	}

	wantRows := func(want []string) {
		t.Helper()
		rows := b.Page.MustEval(`() => [...document.querySelectorAll("#nodes [data-node]")].map(e => e.dataset.node).join(" ")`).Str()
		if rows != strings.Join(want, " ") {
			t.Errorf("the rows are %s, want %s", rows, want)
		}
	}

	names := []string{"n1", "n2", "n3", "n5", "n12", "n29"}
	wantRows(names)
	if n := b.Count("#limits .notice, #daemons .notice"); n > 0 {
		t.Errorf("the page has %d warnings, want none", n)
	}
	saveScreenshots(b, "clients")

	for _, args := range [][]string{{"status", "--verbose"}, {"members"}} {
		out, err := exec.Command(harness.Binary, append(args, "--data", n1.Data)...).CombinedOutput()
		t.Logf("cohort %s\n%s", args, out)
		hasRow := strings.Contains(string(out), "\nn30 ")
		if err != nil || strings.Contains(string(out), "not joined") || hasRow != (args[0] == "members") {
			t.Errorf("cohort %s: error %v or unexpected output", args, err)
		}
	}

	b.Click("[data-clients] button")
	b.Await("[data-node=n30]", "")
	for _, p := range all[3:] {
		if !slices.Contains(killed, p) {
			names = append(names, p.Name)
		}
	}
	wantRows(names)
	saveScreenshots(b, "clients-listed")

	if s, err := n1.Status(); err != nil || s.Health.State != api.Healthy {
		t.Errorf("the problems are %+v, %v; want none", s.Health.Problems, err)
	}
	if errs := b.TakeErrors(); len(errs) > 0 {
		t.Errorf("console errors: %q", errs)
	}
}
