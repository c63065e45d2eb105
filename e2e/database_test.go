//go:build integration

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// newDatabase creates a PostgreSQL data directory. It returns its path, and the directory of the server's programs.
func newDatabase(t *testing.T) (data, bin string) {
	t.Helper()
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb") // the pattern is valid
	if len(found) == 0 || os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "requires root and PostgreSQL")
	}

	data = t.TempDir()
	const script = `cd "$1" && chmod 755 .. && chown postgres . && ` + asPostgres + `"$0" --no-sync --auth=trust . &&
printf "fsync = off\nunix_socket_directories = ''\n" >>postgresql.conf && echo 'host all all samenet trust' >>pg_hba.conf`
	if out, err := exec.Command("sh", "-c", script, found[0], data).CombinedOutput(); err != nil {
		t.Fatalf("create a database: %v: %s", err, out)
	}
	return data, filepath.Dir(found[0])
}

const (
	asPostgres       = "setpriv --reuid=postgres --regid=postgres --clear-groups "
	documentedBinDir = "/usr/lib/postgresql/15/bin"
)

func TestRecipeApplicationWaitsForDatabase(t *testing.T) {
	t.Parallel()
	data, bin := newDatabase(t)
	port := fmt.Sprint(testenv.FreePort(t))
	app := filepath.Join(t.TempDir(), "app")
	writeFile(t, app, `psql -h 127.0.0.1 -p `+port+` -U postgres -Atc "select 'connected'" >>"$0.log" 2>&1; exec sleep 1000`)
	recipe := strings.NewReplacer(documentedBinDir, bin, "/srv/db", data, "5432", port, "/srv/app/run", "sh "+app).
		Replace(pageBlock(t, "guides/high-availability.md", "A database and its application", "ini"))
	c := newTestCluster(t, 3, "[cohort]\n"+recipe, nil)
	for _, p := range c.nodes {
		p.http = ""
		p.args = nil
	}

	c.startAll()
	c.awaitReady()

	awaitStarts := func(n int) {
		waitUntil(t, fmt.Sprint(n, " starts of the application"), func() bool {
			log, _ := os.ReadFile(app + ".log") // missing before the first start
			if strings.Contains(string(log), "error") {
				t.Fatalf("the application started without its database: %s", log)
			}
			return strings.Count(string(log), "connected") >= n
		})
	}

	awaitStarts(1)
	c.waitLord().startAdmin("drain --force").expect(0, "")
	awaitStarts(2)
	c.nodes[0].startAdmin("legion stop db").expect(0, "") // SIGKILL would leak the database's shared memory
}

func TestRecipeAddressReachesLockHolder(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "haproxy")
	data, bin := newDatabase(t)
	l := newLAN(t)
	proxyConfig := filepath.Join(t.TempDir(), "db.cfg")
	block := func(language string) string {
		return strings.NewReplacer(documentedBinDir, asPostgres+bin, "/srv/db", data, "10.0.0.", "10.78.0.", "/etc/haproxy/db.cfg", proxyConfig).
			Replace(pageBlock(t, "guides/high-availability.md", "An address for a service under a lock", language))
	}

	writeFile(t, proxyConfig, block("haproxy"))
	c := newTestCluster(t, 3, "[cohort]\n"+block("ini"), nil)
	for i, p := range c.nodes {
		p.port = l.servers[i]
		p.gossip = l.servers[i].addr.String() + ":7400"
		p.http = ""
		p.args = []string{"--app-socket", filepath.Join(c.dir, p.name+".sock")}
	}

	c.startAll()
	c.awaitReady()

	startOn := func(h *lanHost, p *lockProcess) *lockProcess {
		if err := h.inside(func() error { p.start(); return nil }); err != nil {
			t.Fatal(err)
		}
		return p
	}

	for i, p := range c.nodes[:2] {
		holder := startOn(l.servers[i], p.appCommand("sh", "-c", "exec "+block("sh")))
		waitUntil(t, "an idle client of the database on "+p.name, func() bool {
			client := startOn(l.client, p.appCommand("psql", "host=10.78.0.100 port=6432 user=postgres connect_timeout=2",
				"-Atc", "select inet_server_addr()", "-c", `\! sleep 1000`))
			connected := func() bool { return strings.Contains(client.stdout.String(), l.servers[i].addr.String()) }
			waitUntil(t, "the client's result", func() bool { return connected() || client.stderr.String() != "" })
			return connected()
		})
		p.awaitAdminOutput("status", `(?i)\bhealthy`)

		p.startAdmin("drain --force").awaitOutput("stopped the holder of lock db")
		holder.expect(76, "received fast shutdown request")
	}
}
