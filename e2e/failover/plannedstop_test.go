//go:build integration

package failover

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// Each program has a legion to itself, and only the default settings.
func TestSlowTaskSurvivesStepDown(t *testing.T) {
	t.Parallel()
	python := testenv.RequireProgram(t, "/usr/bin/python3") // another python3 in PATH would lack Debian's modules
	redis := testenv.RequireProgram(t, "redis-server")
	programs := map[string]string{
		"celery":   python + " " + testenv.RequireProgram(t, "celery") + " -A celery_app worker -c 1 -n NAME --without-mingle --without-gossip",
		"gunicorn": python + " " + testenv.RequireProgram(t, "gunicorn") + " --timeout 0 -b unix:NAME.sock wsgi_app",
		"pool":     python + " pool.py",
	}
	wrappers := map[string]string{"plain": "PROGRAM", "cd": "cd . && PROGRAM"}
	if os.Geteuid() == 0 {
		wrappers["su"] = testenv.RequireProgram(t, "su") + " root -c 'cd . && PROGRAM'"
	}

	commands := map[string]string{}
	for program, command := range programs {
		for wrapper, line := range wrappers {
			name := program + "-" + wrapper
			commands[name] = strings.ReplaceAll(strings.ReplaceAll(line, "PROGRAM", command), "NAME", name)
		}
	}

	c := harness.NewCluster(t, 2, "[cohort]\n", func(i int) (args []string) {
		for name, command := range commands {
			if i > 0 {
				command = "sleep 1000" // the successor must not finish the task
			}
			daemon := fmt.Sprintf("%s name=%[1]s,env=NAME=%[1]s,cmd=%s", name, command)
			args = append(args, "--legion", fmt.Sprint(name, " ", 100-i), "--legion-attach-daemon2", daemon)
		}
		if i == 0 {
			args = append(args, "--attach-daemon", redis+" --port 0 --unixsocket redis.sock")
		}
		return args
	})
	if err := os.CopyFS(c.Dir, os.DirFS("testdata/slowtask")); err != nil {
		t.Fatal(err)
	}
	c.StartAll()
	c.WaitReady()

	for name := range commands {
		if strings.HasPrefix(name, "gunicorn") {
			sendRequest(t, filepath.Join(c.Dir, name+".sock"))
		}
		harness.WaitUntil(t, "the task of "+name+" starts", func() bool { return harness.Exists(filepath.Join(c.Dir, name+".started")) })
	}

	clients := map[string]*harness.Command{}
	for name := range commands {
		clients[name] = c.Nodes[0].StartAdmin("step-down " + name)
	}
	harness.WriteFile(t, filepath.Join(c.Dir, "stopping"), "")

	for name, client := range clients {
		if client.Code() != 0 {
			t.Errorf("step-down of %s: %s%s", name, &client.Out, &client.ErrOut)
		}
		if !harness.Exists(filepath.Join(c.Dir, name+".finished")) {
			t.Errorf("the task of %s was lost", name)
		}
	}
	if strings.Contains(c.Nodes[0].Log.String(), "daemon-killed") {
		t.Error("a program did not exit by itself after its task")
	}
}

// sendRequest sends an HTTP request to a Unix socket once that exists, and does not wait for the response.
func sendRequest(t *testing.T, socket string) {
	harness.WaitUntil(t, socket+" accepts a request", func() bool {
		conn, err := net.Dial("unix", socket)
		if err != nil {
			return false
		}
		t.Cleanup(func() { conn.Close() })

		_, err = fmt.Fprint(conn, "GET / HTTP/1.0\r\n\r\n")
		return err == nil
	})
}

var killedAfter = regexp.MustCompile(`daemon-killed.* after=(\S+)`)

// The daemon ignores SIGTERM, and the check fails while the file "broken" exists.
func TestFailedCheckKeepsShortGrace(t *testing.T) {
	t.Parallel()
	const (
		daemon = "name=deaf,cmd=trap '' TERM; touch started; exec sleep 1000"
		check  = "cmd:test ! -e broken"
	)

	for name, ini := range map[string]string{
		"local daemon":    "attach-daemon2 = health=" + check + "," + daemon,
		"legion's daemon": "legion = l 100\nlegion-attach-daemon2 = l health=" + check + "," + daemon,
		"legion-check":    "legion = l 100\nlegion-check = l required=yes " + check + "\nlegion-attach-daemon2 = l " + daemon,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := harness.StartNode(t, "[cohort]\n"+ini+"\n")
			harness.WaitUntil(t, "the daemon is healthy", func() bool {
				return harness.Exists(filepath.Join(p.Cluster.Dir, "started")) && daemonOf(p).Health != "starting"
			})

			harness.WriteFile(t, filepath.Join(p.Cluster.Dir, "broken"), "")
			var grace time.Duration
			harness.WaitUntil(t, "the daemon is killed", func() bool {
				match := killedAfter.FindStringSubmatch(p.Log.String())
				if match != nil {
					grace, _ = time.ParseDuration(match[1]) // 0 fails the test
				}
				return match != nil
			})
			if grace < 2*time.Second || grace > 15*time.Second {
				t.Errorf("the daemon was killed after %v, want 3 s", grace)
			}
		})
	}
}
