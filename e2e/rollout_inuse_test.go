//go:build integration

package e2e

import (
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cohortd/cohort/api"
)

// reloadAllWith writes ini on every node and rolls it out. NODE in ini stands for the node's name.
func (c *testCluster) reloadAllWith(ini string, code int, pattern string, flags ...string) {
	c.t.Helper()
	for _, p := range c.nodes {
		writeFile(c.t, p.config, strings.ReplaceAll(ini, "NODE", p.name))
	}
	out, got := c.cohort(append([]string{"reload", "--all", "--settle", "0", "--data", c.nodes[0].data}, flags...)...)
	c.t.Logf("reload --all %v:\n%s", flags, out)
	if got != code || !regexp.MustCompile("(?ms)"+pattern).MatchString(out) {
		c.t.Fatalf("exit code %d, want %d and output that matches %q", got, code, pattern)
	}
}

const plainGateway = "[cohort]\nhttp-socket = 127.0.0.1:8080\n"

func TestRolloutKeepsAppSocketOfLockClients(t *testing.T) {
	t.Parallel()
	c := startRolloutCluster(t, plainGateway, nil)
	withSocket := plainGateway + "app-socket = " + c.dir + "/NODE.sock\n"
	c.reloadAllWith(withSocket, 0, "")
	holder := c.nodes[0].lockScript("service", idleScript).awaitOutput("ready")
	c.nodes[1].lockScript("service", idleScript)
	c.awaitWaiters("service", 1)
	c.nodes[2].lockScript("direct --data "+c.nodes[2].data, idleScript).awaitOutput("ready")

	for _, ini := range []string{plainGateway, strings.Replace(withSocket, ".sock", ".moved", 1)} {
		c.reloadAllWith(ini, 1, `^n1  failed: [^\n]*lock service.*^n2  failed: [^\n]*lock service.*--force.*^n3  skipped`)
	}
	if holder.exited() {
		t.Fatal("a refused rollout stopped the holder")
	}
	c.reloadAllWith(plainGateway, 0, "^n3  reloaded", "--force")
	holder.expect(76, "lost")
}

func TestRolloutKeepsPlansAndLimitsWithKeys(t *testing.T) {
	t.Parallel()
	const ini = plainGateway + "limit = name=api,rate=10/m\nlimit-plan = api name=pro,rate=100/m\n"
	c := startRolloutCluster(t, ini, nil)
	n1 := c.nodes[0]
	for _, key := range []string{"192.0.2.1", "192.0.2.2"} {
		n1.startAdmin("limit assign api "+key+" pro").expect(0, "")
	}

	renamed := strings.Replace(ini, "pro", "gold", 1)
	c.reloadAllWith(renamed, 1, "plan pro of limit api, which has 2 keys.*no node was reloaded")
	c.reloadAllWith(renamed, 0, "^n3  reloaded", "--force")
	n1.awaitAdminOutput("status", `(?s)DEGRADED, 1 problem; 1 more node may fail.*plan-undefined`)
	c.reloadAllWith(renamed, 0, "^n3  reloaded") // this change removes nothing, and the problem blocks nothing

	c.reloadAllWith(plainGateway, 1, "limit api, which has 2 keys")
	c.reloadAllWith(plainGateway, 0, "^n3  reloaded", "--force")
	c.waitUntilHealthy()
	n1.awaitAdminOutput("status", `limit api is not defined`)

	c.reloadAllWith(renamed, 0, "")
	recipe := regexp.MustCompile(`(?s)for id in .*?done`).FindString(readPage(t, "docs/guides/troubleshooting.md"))
	cmd := exec.Command("sh", "-ec", recipe)
	cmd.Env = append(os.Environ(), "COHORT_DATA="+n1.data, "PATH="+filepath.Dir(binary)+":"+os.Getenv("PATH"))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	c.reloadAllWith(plainGateway, 0, "^n3  reloaded")
}

func TestUpstreamDownIsReportedAndClearsWithoutTraffic(t *testing.T) {
	t.Parallel()
	failing := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) }))
	defer failing.Close()
	dead := filepath.Join(t.TempDir(), "s")
	c := startRolloutCluster(t, plainGateway+"route = ^/dead http:"+dead+"\nroute = ^/port/([0-9]+) http:127.0.0.1:$1\n"+
		"http-to = http://127.0.0.1:1\nhttp-to = "+failing.URL+"\n", nil)
	n1 := c.nodes[0]

	for _, path := range []string{"/", "/", "/port/2", "/dead"} { // only the last one is this problem
		resp, err := http.Get("http://" + n1.http + path)
		if err != nil || resp.StatusCode != http.StatusBadGateway {
			t.Fatalf("GET %s: %v, %v", path, resp, err)
		}
		resp.Body.Close()
	}

	if s, err := n1.status(); err != nil || s.Health.State != api.Healthy {
		t.Errorf("right after the failure: %+v, %v", s.Health, err)
	}
	c.nodes[1].awaitAdminOutput("status", `(?s)DEGRADED, 1 problem; 1 more node may fail.*upstream-down\s+\(`+dead)

	listener, err := net.Listen("unix", dead)
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	c.waitUntilHealthy()
}
