//go:build integration

package uwsgi

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
)

// wantDescriptorRefused tries to pass a descriptor over conn, and closes conn.
func wantDescriptorRefused(t *testing.T, name string, conn net.Conn) {
	t.Helper()
	defer conn.Close()
	if _, _, err := conn.(*net.UnixConn).WriteMsgUnix([]byte("x"), unix.UnixRights(0), nil); !errors.Is(err, unix.EPERM) {
		t.Errorf("%s: passing a descriptor gives %v, want EPERM", name, err)
	}
}

func requirePassRights(t *testing.T) {
	t.Helper()
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	if _, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSRIGHTS); err != nil {
		t.Skipf("the kernel has no SO_PASSRIGHTS: %v", err)
	}
}

func TestUnixSocketsRefuseDescriptors(t *testing.T) {
	t.Parallel()
	requirePassRights(t)
	activate := testenv.RequireProgram(t, "systemd-socket-activate")
	dir := harness.MemoryDir(t)
	abstract := fmt.Sprint("@cohort-test-", os.Getpid())
	c := harness.NewCluster(t, 1, strings.NewReplacer("DIR", dir, "@NAME", abstract).Replace(`[cohort]
cache2 = name=c,items=10
app-socket = DIR/app.sock
http-socket = DIR/http.sock
http-socket = @NAME-http
http-socket = fd:web
stats = DIR/stats.sock
http-metrics = DIR/metrics.sock
memcached-socket = DIR/memcached.sock
mule = name=m,cmd=sleep 1000
route = ^/path http:DIR/upstream.sock
route = ^/abstract http:@NAME-upstream
route = ^/uwsgi uwsgi:DIR/uwsgi.sock,0,0
`), nil)
	n := c.Nodes[0]
	n.HTTP = "" // the option would replace the listeners of the file
	n.Wrapper = []string{activate, "--setenv", c.EnvTag, "--listen", dir + "/activated.sock", "--fdname", "web"}
	c.StartAll()
	harness.WaitUntil(t, "a connection activates the node", func() bool {
		conn, err := net.Dial("unix", dir+"/activated.sock")
		return err == nil && conn.Close() == nil
	})
	c.WaitHealthy()

	dial := func(address string) net.Conn {
		conn, err := net.Dial("unix", address)
		if err != nil {
			t.Fatal(err)
		}
		return conn
	}

	listeners, _ := filepath.Glob(dir + "/*.sock") // the pattern is valid
	mules, _ := filepath.Glob(n.Data + "/*mule*")  // likewise
	if len(listeners) != 6 || len(mules) != 1 {
		t.Fatalf("found the sockets %v and %v, want 6 and 1", listeners, mules)
	}
	listeners = append(listeners, mules[0], abstract+"-http", filepath.Join(n.Data, api.SocketName))
	for _, address := range listeners {
		wantDescriptorRefused(t, address, dial(address))
	}

	if _, out, code := n.Upgrade(harness.Binary); code != 0 {
		t.Fatalf("upgrade exited with %d: %s", code, out)
	}
	for _, address := range listeners {
		wantDescriptorRefused(t, address+" after an upgrade", dial(address))
	}

	for path, address := range map[string]string{
		"/path": dir + "/upstream.sock", "/abstract": abstract + "-upstream", "/uwsgi": dir + "/uwsgi.sock",
	} {
		l, err := net.ListenUnix("unix", &net.UnixAddr{Net: "unix", Name: address})
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		client := dial(dir + "/http.sock")
		defer client.Close()
		fmt.Fprintf(client, "GET %s HTTP/1.1\r\nHost: test\r\n\r\n", path)

		l.SetDeadline(time.Now().Add(harness.WaitTimeout))
		conn, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		wantDescriptorRefused(t, address, conn)
	}
}

// newSmallRunNode returns a node whose /run is a small file system.
func newSmallRunNode(t *testing.T) unitNode {
	t.Helper()
	n := newUnitNode(t, harness.UnitCapabilities, asNobody+muleINI+`module = plain
wsgi-server = gunicorn
pidfile = /run/cohort/pid
master-fifo = /run/cohort/fifo
route = ^/ping break:200 OK
`)
	n.install("plain.py", harness.ReportingApp("os.getuid()"))
	n.install("mule", userMule)

	n.shell("mv run template && mkdir run && mount -t tmpfs -o size=1m,nr_inodes=100 tmpfs run && cp -a template/. run && mkdir -m 1777 run/lock")
	t.Cleanup(func() { unix.Unmount(filepath.Join(n.Cluster.Dir, "run"), unix.MNT_DETACH) })
	return n
}

// fillRun runs a script as the application's user, which must exhaust /run.
func (n unitNode) fillRun(script string) {
	n.t.Helper()
	if out := n.runAs(nobody, "export LC_ALL=C; "+script); !strings.Contains(out, "No space left") {
		n.t.Fatalf("/run is not full: %s", out)
	}
}

func (n unitNode) wantUnwritten(want int) {
	n.t.Helper()
	s, err := n.Status()
	got := 0
	for _, notice := range s.Notices {
		if notice.Kind == "file-not-written" {
			got++
		}
	}
	if err != nil || got != want {
		n.t.Errorf("notices = %v, %v; want %d about files", s.Notices, err, want)
	}
}

func TestNodeSurvivesRunWithoutBlocks(t *testing.T) {
	t.Parallel()
	const fill = "cat /dev/zero >>run/lock/fill"
	n := newSmallRunNode(t)
	n.Cluster.StartHealthy()
	upgrade := func() {
		t.Helper()
		if _, out, code := n.Upgrade(n.Binary); code != 0 {
			t.Fatalf("upgrade exited with %d: %s", code, out)
		}
		n.wantPage("/", "65534")
	}

	n.fillRun(fill)
	upgrade()
	n.wantUnwritten(0)

	// The loader of an earlier release stays in use.
	n.shell("rm run/lock/fill && echo '# earlier' | tee -a run/cohort-daemons/*/python/cohort_loader.py")
	n.fillRun(fill)
	upgrade()
	n.wantUnwritten(1)

	n.Kill()
	n.Cluster.KillProcesses()
	n.fillRun(fill)
	n.Start()
	n.Cluster.WaitReady()
	n.wantPage("/", "65534")

	n.shell("rm run/lock/fill")
	n.Cluster.ExpectCommand(0, "", "reload", "--data", n.Data)
	n.wantUnwritten(0)
	n.shell("! grep '^# earlier' run/cohort-daemons/*/python/cohort_loader.py")
}

func TestNodeStartsInRunWithoutInodes(t *testing.T) {
	t.Parallel()
	n := newSmallRunNode(t)
	n.fillRun("cd run/lock && touch $(seq 100)")
	n.Start()
	harness.WaitUntil(t, "the node serves or has exited", func() bool { return !n.Running() || harness.AcceptsConnections(n.HTTP) })
	httpcheck.OpenResponse(t, "http://"+n.HTTP+"/ping", http.StatusOK)
	n.wantUnwritten(3) // the loader, the mule's socket and the app socket

	n.shell("rm run/lock/*")
	n.Cluster.Cohort("reload", "--data", n.Data) // it may report an exit of the application, which is in a crash loop
	n.wantUnwritten(0)
	n.wantPage("/", "65534")
	n.get("/mule")
	n.wantFile("mule-65534", "hello")
	n.shell("test -S run/cohort/app.sock -a -p run/cohort/fifo -a -s run/cohort/pid")
}
