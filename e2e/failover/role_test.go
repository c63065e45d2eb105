//go:build integration

package failover

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/docpage"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/vnet"
)

// roleCluster has a legion whose check passes on the node that the file "primary" names.
type roleCluster struct {
	*harness.Cluster
	setting string // of the check
}

const primaryTest = "grep -qx $NODE primary"

func startRoleCluster(t *testing.T, setting string) roleCluster {
	c := roleCluster{harness.NewCluster(t, 3, "", risingValor), setting}
	for _, p := range c.Nodes {
		p.Wrapper = []string{"env", "NODE=" + p.Name}
	}

	c.configure("sleep 1000", primaryTest)
	c.switchTo(c.Nodes[0])
	c.StartAll()
	c.WaitReady()
	c.waitForLord(c.Nodes[0])
	return c
}

func (c roleCluster) configure(daemon, check string) {
	const ini = "[cohort]\nlegion-attach-daemon = db %s\nlegion-check = db %s,interval=300ms,start=0 cmd:%s\n"
	harness.WriteFile(c.T, c.File, fmt.Sprintf(ini, daemon, c.setting, check))
}

func (c roleCluster) switchTo(p *harness.Node) {
	harness.WriteFile(c.T, filepath.Join(c.Dir, "primary"), p.Name+"\n")
}

func (c roleCluster) waitForLord(p *harness.Node) {
	c.T.Helper()
	harness.WaitUntil(c.T, p.Name+" is lord", func() bool { return c.Lord() == p })
}

func (c roleCluster) rollOut(daemon, check string) *harness.Command {
	c.configure(daemon, check)
	return c.Nodes[0].StartAdmin("reload --all --settle 500ms")
}

func TestRolloutPassesAfterSwitchoverAndStopsBrokenRoleCheck(t *testing.T) {
	t.Parallel()
	c := startRoleCluster(t, "role=yes")
	primary := c.Nodes[1]
	c.switchTo(primary)
	c.waitForLord(primary)
	c.rollOut("sleep 1001", primaryTest).Expect(0, "")
	c.WaitHealthy()

	for _, broken := range []struct{ check, stop, succeeded string }{
		{"false", "stopped at node n2", "0"},
		{"true", "stopped at node n1", "1"},
	} {
		c.rollOut("sleep 1001", broken.check).Expect(1, broken.stop+", after "+broken.succeeded)
		c.rollOut("sleep 1001", broken.check).Expect(1, broken.stop+", after 0") // a repetition reaches no further node

		c.rollOut("sleep 1001", primaryTest).Expect(0, "")
		c.waitForLord(primary)
		c.WaitHealthy()
	}
}

func TestAdviceForRequiredCheckOnFormerLordWorks(t *testing.T) {
	t.Parallel()
	c := startRoleCluster(t, "required=yes")
	c.switchTo(c.Nodes[1])
	c.waitForLord(c.Nodes[1])

	failed := c.rollOut("sleep 1001", primaryTest)
	failed.Expect(1, "stopped at node n1")
	text := failed.Out.String() + failed.ErrOut.String()
	if !strings.Contains(text, "if that is expected, use --settle 0") || strings.Contains(text, "legion clear") {
		t.Errorf("the output does not advise only --settle 0:\n%s", text)
	}
	c.Nodes[0].StartAdmin("reload --all --settle 0").Expect(0, "")
}

// postgresServer is a PostgreSQL server in its own network namespace. Its data directory also has its Unix socket.
type postgresServer struct {
	t               *testing.T
	host            *vnet.Host
	name, data, bin string
}

// run executes a script on the server's machine, as the user postgres.
func (s postgresServer) run(script string) {
	s.t.Helper()
	cmd := exec.Command("sh", "-c", "exec "+asPostgres+`sh -ec "$0"`, script)
	cmd.Dir = "/"
	cmd.Env = []string{"PATH=" + s.bin + ":" + os.Getenv("PATH"), "PGDATA=" + s.data, "PGHOST=" + s.data}

	var out []byte
	err := s.host.Inside(func() (err error) {
		out, err = cmd.CombinedOutput()
		return err
	})
	if err != nil {
		s.t.Fatalf("%s on %s: %v: %s", script, s.name, err, out)
	}
}

func (s postgresServer) start() {
	s.t.Helper()
	s.run(`pg_ctl start -l $PGDATA/log -o "-h '*' -k $PGDATA -c cluster_name=` + s.name +
		` -c primary_conninfo=host=10.78.0.100 -c wal_retrieve_retry_interval=200ms"`)
}

func TestRecipeAddressFollowsPostgresPrimary(t *testing.T) {
	t.Parallel()
	const section = "An address for a database's primary"
	l := newLAN(t)
	recipe := strings.NewReplacer("legion = db 100\n", "", "10.0.0.", "10.78.0.").Replace(docpage.Block(t, "guides/high-availability.md", section, "ini"))
	c := harness.NewCluster(t, 3, "[cohort]\n"+recipe, risingValor)

	var servers []postgresServer
	for i, p := range c.Nodes {
		s := postgresServer{t: t, host: l.servers[i], name: p.Name}
		s.data, s.bin = newDatabase(t)
		t.Cleanup(func() { s.run("pg_ctl stop -m immediate || true") })
		servers = append(servers, s)

		p.Namespace = s.host
		p.Gossip = s.host.Addr.String() + ":7400"
		p.HTTP = ""
		p.Wrapper = []string{"env", "PGHOST=" + s.data}
	}

	waitForWrite := func(s postgresServer) {
		t.Helper()
		harness.WaitUntil(t, "a client of the address writes to "+s.name, func() bool {
			client := c.Nodes[0].AppCommand("psql", "host=10.78.0.100 user=postgres connect_timeout=2", "-Atq",
				"-c", "insert into writes values (current_setting('cluster_name')) returning server")
			if err := l.client.Inside(func() error { client.Launch(); return nil }); err != nil {
				t.Fatal(err)
			}
			return client.Code() == 0 && strings.TrimSpace(client.Out.String()) == s.name
		})
	}
	waitHealthy := func() { c.Nodes[1].WaitAdminOutput("status", `health +healthy; 1 node may fail`) }

	servers[0].start()
	servers[0].run(`createuser root; psql -c 'create table writes (server text)'
echo 'host replication all samenet trust' >>$PGDATA/pg_hba.conf; pg_ctl reload`)
	c.StartAll()
	c.WaitReady()
	waitForWrite(servers[0])
	c.Nodes[0].WaitAdminOutput("status", `n2 is not fit to become lord`) // its server is not running

	for _, s := range servers[1:] {
		s.run(`rm -r $PGDATA/*; pg_basebackup -h 10.78.0.100 -D $PGDATA -c fast --no-sync
rm $PGDATA/.s.PGSQL.*; touch $PGDATA/standby.signal`)
		s.start()
	}
	waitHealthy()
	c.Nodes[0].WaitAdminOutput("legion", `n3 .* lacks the role`)

	// A switchover, in which the former primary is down for long enough to fail its other check.
	servers[0].run(`pg_ctl stop; touch $PGDATA/standby.signal`)
	servers[2].run("pg_ctl promote")
	waitForWrite(servers[2])
	c.Nodes[0].WaitAdminOutput("legion", `n1 .* lacks the role, check failing\n`)
	servers[0].start()
	waitHealthy()

	// A failover from the member with the highest valor.
	stale := c.Nodes[2]
	stale.Kill()
	servers[2].run("pg_ctl stop -m immediate")
	servers[1].run("pg_ctl promote")
	waitForWrite(servers[1])
	epoch := c.Epoch(c.Nodes[1])

	servers[2].start()
	stale.Start()
	time.Sleep(30 * time.Second)
	c.Nodes[0].WaitAdminOutput("status", `(?s)DEGRADED, 1 problem.*role-conflict.*n2\s+\(lord\),\s+n3`)
	if c.Lord() != c.Nodes[1] || c.Epoch(c.Nodes[1]) != epoch {
		t.Fatal("the lord has changed since the stale primary returned")
	}
	waitForWrite(servers[1])

	stale.StartAdmin("drain").Expect(0, "")
	waitHealthy()
}
