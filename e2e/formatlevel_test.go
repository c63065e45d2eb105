//go:build integration

package e2e

import (
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
)

const levelError = "format level 2, but this binary reads only up to level 1; upgrade cohort"

// wantLevelExit starts the node with the current binary, which must exit with levelError and the given context.
func (p *nodeProcess) wantLevelExit(context string) {
	p.cluster.t.Helper()
	p.binary = ""
	p.log = nil
	p.start()
	p.awaitLevelExit(context)
}

func (p *nodeProcess) awaitLevelExit(context string) {
	t := p.cluster.t
	t.Helper()
	waitUntil(t, p.name+" exits", func() bool { return !p.running() })

	lines := strings.Split(strings.TrimSpace(p.log.tail(4000)), "\n")
	last := lines[len(lines)-1]
	if code := p.cmd.ProcessState.ExitCode(); code != 1 || !strings.Contains(last, levelError) || !strings.Contains(last, context) {
		t.Fatalf("%s exited with %d and %q, want 1, %q and %q", p.name, code, last, context, levelError)
	}

	for _, process := range p.cluster.processes() {
		if process.node == p.name {
			t.Errorf("%s has left %v", p.name, process)
		}
	}
}

// fileContents returns the regular files below dir, by path.
func fileContents(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		data, err := os.ReadFile(path)
		files[path] = string(data)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func TestRolledBackNodeExitsAndRejoinsAfterUpgrade(t *testing.T) {
	const limit = 30
	next := buildNext(t, "../cachefsm/op/level.go", "const FormatLevel = 1\n", "const FormatLevel = 2\n")
	distant := buildBinary(t, "./testdata/imposter", "main.mode=protocol", "main.real="+next)
	c := newTestCluster(t, 3, fmt.Sprintf(`[cohort]
legion = web 100 bf-cbc:format-level-secret
legion-attach-daemon = web exec sleep 3600
limit = name=api,rate=%d/h,unavailable=closed
route-run = limit:api
route-run = return:200
`, limit), nil)
	defer c.watchEpochOverlap()()
	n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]

	admitted := 0
	client := http.Client{Timeout: time.Minute, Transport: &http.Transport{DisableKeepAlives: true}}
	request := func(count int, nodes ...*nodeProcess) {
		for i := range count {
			resp, err := client.Get("http://" + nodes[i%len(nodes)].http)
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				admitted++
			}
		}
	}

	startNext := func(nodes ...*nodeProcess) {
		for _, p := range nodes {
			p.binary = next
			p.start()
		}
	}

	awaitHealthy := func() {
		c.awaitReady()
		waitUntil(t, "the cluster is healthy", func() bool {
			s, err := n3.status()
			return err == nil && s.Health.State == api.Healthy && s.Health.FailureTolerance == 1
		})
	}

	stopAll := func() {
		for _, p := range c.nodes {
			p.stop()
		}
	}

	wantRefusal := func(want string, args ...string) {
		t.Helper()
		if out, code := c.cohort(args...); code != 1 || !strings.Contains(out, want) {
			t.Errorf("cohort %v exited with %d and %q, want 1 and %q", args, code, out, want)
		}
	}

	// n3 has only stored level 1, and receives level 2 from the leader.
	c.startAll()
	awaitHealthy()
	request(6, c.nodes...)
	stopAll()

	n3.args = []string{"--exit-timeout", "2m", "--exec-as-user-atexit", "until test -e may-exit; do sleep 0.1; done"}
	n3.start()
	waitUntil(t, "n3 listens", func() bool {
		conn, err := net.Dial("tcp", n3.http)
		return err == nil && conn.Close() == nil
	})
	n3.signal(syscall.SIGSTOP) // as a leader, it would write level 1
	startNext(n1, n2)
	waitUntil(t, "the daemon runs", func() bool { return len(c.daemons()) > 0 })
	n3.signal(syscall.SIGCONT)

	waitUntil(t, "n3 halts", func() bool { return strings.Contains(n3.log.tail(1<<20), levelError) })
	for _, command := range []string{"status", "legion", "locks", "cache list", "limit list", "upgrade"} {
		out, code := c.cohort(append(strings.Fields(command), "--data", n3.data)...)
		if code != 4 || !strings.Contains(out, levelError) {
			t.Errorf("cohort %s on the halted node exited with %d and %q, want 4 and the cause", command, code, out)
		}
	}

	writeFile(t, filepath.Join(c.dir, "may-exit"), "")
	n3.awaitLevelExit("apply log entry")
	startNext(n3)
	awaitHealthy()
	request(6, c.nodes...)

	wantRefusal("reads only up to format level 1", "upgrade", "--data", n3.data, "--binary", binary)
	wantRefusal("uses cluster protocol 3", "upgrade", "--data", n3.data, "--binary", distant)

	// n3 is rolled back, and finds level 2 in its log.
	n3.stop()
	n3.wantLevelExit("log.db")
	request(6, n1, n2)

	before := fileContents(t, n3.data)
	wantRefusal(levelError, "recover", "--data", n3.data, "--yes")
	wantRefusal(levelError, "recover", "--data", n3.data, "--yes", "--force")
	if !maps.Equal(before, fileContents(t, n3.data)) {
		t.Error("a refused recovery has changed the data directory")
	}

	startNext(n3)
	awaitHealthy()
	request(2*limit, c.nodes...)
	if admitted != limit {
		t.Errorf("%d requests were admitted, want %d", admitted, limit)
	}

	// A restored cluster has a snapshot of level 2, which it sends to each new node.
	backup := filepath.Join(c.dir, "backup")
	if out, code := c.cohort("backup", "--data", n1.data, backup); code != 0 {
		t.Fatal(out)
	}

	stopAll()
	for _, p := range c.nodes {
		p.data += "-restored"
	}

	wantRefusal(levelError, "restore", "--data", n1.data, backup)
	if _, err := os.Stat(n1.data); err == nil {
		t.Error("a refused restore has created the data directory")
	}
	if out, err := exec.Command(next, "restore", "--data", n1.data, backup).CombinedOutput(); err != nil {
		t.Fatalf("restore: %v: %s", err, out)
	}

	startNext(n1, n2)
	n3.wantLevelExit("read snapshot")
	n3.wantLevelExit("state.bin")
	startNext(n3)
	awaitHealthy()

	request(3, c.nodes...)
	if admitted != limit {
		t.Errorf("%d requests were admitted after the restore, want %d", admitted, limit)
	}
}
