//go:build integration

package e2e

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

// availabilityRecipe returns the ini blocks in one section of docs/guides/high-availability.md.
func availabilityRecipe(t *testing.T, heading string, want int) (blocks []string) {
	t.Helper()
	page, err := os.ReadFile("../docs/guides/high-availability.md")
	if err != nil {
		t.Fatal(err)
	}

	_, section, _ := strings.Cut(string(page), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, m := range regexp.MustCompile("(?s)```ini\n(.*?)```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, m[1])
	}

	if len(blocks) != want {
		t.Fatalf("section %q has %d ini blocks, want %d", heading, len(blocks), want)
	}
	return blocks
}

// useRecipe makes p read ini, after replacing the old, new pairs in it. The test's command line overrides the data
// directory and the cluster options.
func (p *nodeProcess) useRecipe(ini string, pairs ...string) {
	c := p.cluster
	c.t.Helper()
	pairs = append(pairs, "/etc/cohort/secret", filepath.Join(c.dir, "secret"))
	for i := 0; i < len(pairs); i += 2 {
		if !strings.Contains(ini, pairs[i]) {
			c.t.Fatalf("the recipe does not contain %q:\n%s", pairs[i], ini)
		}
	}
	p.config, p.http = filepath.Join(c.dir, p.name+".ini"), ""
	writeFile(c.t, p.config, strings.NewReplacer(pairs...).Replace(ini))
}

// celeryApp schedules a task five times per second. Its argument names the node and epoch of the beat process.
const celeryApp = `import os
from celery import Celery

app = Celery("tasks", broker="redis://127.0.0.1:%s/0")
sender = "sender:" + os.environ["COHORT_NODE"] + ":" + os.environ["COHORT_EPOCH"]
app.conf.beat_schedule = {"tick": {"task": "tasks.tick", "schedule": 0.2, "args": [sender]}}
`

func TestCeleryBeatRecipeRunsOneScheduler(t *testing.T) {
	t.Parallel()
	celery := "/usr/bin/python3 " + testenv.RequireProgram(t, "celery") // another python3 in PATH would lack Debian's modules
	port, app := strconv.Itoa(testenv.FreePort(t)), t.TempDir()
	broker := exec.Command(testenv.RequireProgram(t, "redis-server"), "--bind", "127.0.0.1", "--port", port, "--save", "", "--dir", app)
	if err := broker.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = broker.Process.Kill()
		_ = broker.Wait() // reports the signal
	})
	writeFile(t, filepath.Join(app, "tasks.py"), fmt.Sprintf(celeryApp, port))

	// No worker runs, so the queue holds every task, newest first.
	queued := func() [][]string {
		out, _ := exec.Command("redis-cli", "-p", port, "lrange", "celery", "0", "-1").Output() // fails until Redis is up
		return regexp.MustCompile(`sender:(\w+):(\d+)`).FindAllStringSubmatch(string(out), -1)
	}

	awaitTasksFrom := func(p *nodeProcess) {
		t.Helper()
		before := len(queued())
		waitUntil(t, "beat on "+p.name+" sends tasks", func() bool {
			time.Sleep(200 * time.Millisecond)
			tasks := queued()
			return len(tasks) >= before+5 && tasks[0][1] == p.name && tasks[4][1] == p.name
		})
	}

	c := newTestCluster(t, 3, "", nil)
	for _, p := range c.nodes {
		p.useRecipe(availabilityRecipe(t, "A scheduler on exactly one node", 1)[0], "/srv/app", app, "cmd=celery", "cmd="+celery)
	}
	c.startAll()

	c.awaitReady()
	first := c.waitLord()
	awaitTasksFrom(first)
	first.kill()
	second := c.waitLord()
	awaitTasksFrom(second)

	first.start()
	c.awaitReady()
	awaitTasksFrom(second)

	tasks := queued()
	for i := 1; i < len(tasks); i++ {
		newer, _ := strconv.ParseUint(tasks[i-1][2], 10, 64)
		older, _ := strconv.ParseUint(tasks[i][2], 10, 64)
		if newer < older || newer == older && tasks[i-1][1] != tasks[i][1] {
			t.Errorf("two schedulers: the broker received %s after %s", tasks[i-1][0], tasks[i][0])
		}
	}
}

// memcachedHost returns the listen address that the memcached behind conn reports.
func memcachedHost(conn net.Conn) (string, error) {
	_ = conn.SetDeadline(time.Now().Add(waitTimeout))
	if _, err := io.WriteString(conn, "stats settings\r\n"); err != nil {
		return "", err
	}
	host, in := "", bufio.NewReader(conn)

	for {
		line, err := in.ReadString('\n')
		if err != nil || line == "END\r\n" {
			return host, err
		}
		if value, ok := strings.CutPrefix(line, "STAT inter "); ok {
			host = strings.TrimSpace(value)
		}
	}
}

func TestWitnessRecipeSurvivesLossOfAnyMachine(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "memcached")
	recipe := availabilityRecipe(t, "Two machines and a witness", 2)
	c := newTestCluster(t, 3, "", nil)
	first, second, witness := c.nodes[0], c.nodes[1], c.nodes[2]
	port, host, forward := strconv.Itoa(testenv.FreePort(t)), map[*nodeProcess]string{}, map[*nodeProcess]string{}

	for i, p := range c.nodes[:2] { // separate addresses, so that a forward to the wrong host fails
		host[p], forward[p] = fmt.Sprintf("127.0.0.%d", 11+i), testenv.FreeAddr(t)
		p.gossip = strings.Replace(p.gossip, "127.0.0.1", host[p], 1)
		p.useRecipe(recipe[0], "-l 10.0.0.1", "-l "+host[p], "cache 200", fmt.Sprint("cache ", 200-100*i), "127.0.0.1:11211", forward[p], "11212", port)
	}
	witness.useRecipe(recipe[1])

	// connect returns a connection through via to the memcached on lord. The listener must never refuse it.
	connect := func(via, lord *nodeProcess) (conn net.Conn) {
		t.Helper()
		waitUntil(t, via.name+" forwards to "+lord.name, func() bool {
			var err error
			if conn, err = net.Dial("tcp", forward[via]); errors.Is(err, syscall.ECONNREFUSED) {
				t.Fatal(err)
			} else if err != nil {
				return false
			}

			if got, _ := memcachedHost(conn); got == host[lord] {
				return true
			}
			conn.Close()
			time.Sleep(100 * time.Millisecond)
			return false
		})
		t.Cleanup(func() { conn.Close() })
		return conn
	}

	awaitClosed := func(conn net.Conn, why string) {
		t.Helper()
		if _, err := conn.Read([]byte{0}); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("the connection is still open after %s: %v", why, err)
		}
	}

	awaitListener := func(p *nodeProcess) {
		t.Helper()
		waitUntil(t, p.name+" listens", func() bool { return listenerInode(t, forward[p]) != "" })
	}

	c.startAll()
	c.awaitReady()
	awaitListener(first)
	awaitListener(second)
	connect(first, first)
	open, socket := connect(second, first), listenerInode(t, forward[second])

	if out, code := c.cohort("upgrade", "--data", second.data); code != 0 {
		t.Fatalf("upgrade exited with %d: %s", code, out)
	}
	awaitClosed(open, "an upgrade")
	open = connect(second, first)
	if now := listenerInode(t, forward[second]); now != socket {
		t.Errorf("the upgrade replaced listening socket %s with %s", socket, now)
	}

	first.kill()
	awaitClosed(open, "the lord was killed")
	connect(second, second)

	first.start()
	c.awaitReady()
	awaitListener(first)
	witness.kill()
	connect(first, first) // it takes the legion back, which needs a quorum of the two machines
	connect(second, first)

	if strings.Contains(witness.log.String(), "lord="+witness.name) {
		t.Error("the witness became lord")
	}
}

// listenerInode returns the inode of the socket that listens on the port of addr, or "" if there is none.
func listenerInode(t *testing.T, addr string) string {
	t.Helper()
	// /proc/net describes the main thread, which another test may have left in a network namespace of its own.
	table, err := os.ReadFile("/proc/thread-self/net/tcp")
	if err != nil {
		t.Fatal(err)
	}

	const listening = "0A"
	port := fmt.Sprintf(":%04X", netip.MustParseAddrPort(addr).Port())
	for line := range strings.Lines(string(table)) {
		if f := strings.Fields(line); strings.HasSuffix(f[1], port) && f[3] == listening {
			return f[9]
		}
	}
	return ""
}
