package main

import (
	"encoding/json"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
)

// serveAs serves a status with the node name dir on the admin socket in dir. The socket's peer credentials are those of uid.
func serveAs(t *testing.T, uid int, dir string) (stop func() error) {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	path := filepath.Join(dir, api.SocketName)
	must(os.MkdirAll(dir, 0o700))
	must(os.RemoveAll(path))
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(err)
	file := os.NewFile(uintptr(fd), path)
	defer file.Close()
	must(unix.Bind(fd, &unix.SockaddrUnix{Name: path}))

	// The raw system call changes the user of this thread only.
	const unchanged = ^uintptr(0)
	own := os.Geteuid()
	runtime.LockOSThread()
	_, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, unchanged, uintptr(uid), unchanged)
	err = unix.Listen(fd, 8)
	unix.RawSyscall(unix.SYS_SETRESUID, unchanged, uintptr(own), unchanged)
	runtime.UnlockOSThread()

	if errno != 0 {
		t.Skip("cannot change the user (requires CAP_SETUID):", errno)
	}
	must(err)

	listener, err := net.FileListener(file)
	must(err)
	go http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		json.NewEncoder(w).Encode(api.Status{Node: dir})
	}))
	t.Cleanup(func() { listener.Close() })
	return listener.Close
}

func TestDiscoveryUsesOnlyTrustedNodes(t *testing.T) {
	const otherUser, serviceUser, local = 4711, 4712, "cohort-data/n1"
	t.Chdir(t.TempDir())
	t.Setenv("COHORT_DATA", "")
	t.Setenv("COHORT_APP_SOCKET", "")
	c := &cli{service: service{dataDir: "service"}}

	expect := func(want string) *api.Client {
		t.Helper()
		var status api.Status
		client, err := c.dialForLock("")
		if err == nil {
			status, err = client.Status(t.Context())
		}

		got := "reached " + status.Node
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Fatalf("got %q, want %q", got, want)
		}
		return client
	}

	serveAs(t, os.Geteuid(), local)
	client := expect("reached " + local)

	serveAs(t, otherUser, local)
	if _, err := client.Status(t.Context()); err == nil || !strings.Contains(err.Error(), "uid 4711") {
		t.Errorf("status through a replaced socket: %v", err)
	}
	expect("no node is running with data in service")

	serveAs(t, serviceUser, "service")
	expect("uid 4712")
	if err := os.Chown("service", serviceUser, -1); err != nil {
		t.Fatal(err)
	}
	expect("reached service")
	if len(c.warned) != 1 || !strings.Contains(c.warned[0], local) {
		t.Errorf("warnings = %q, want one about %s", c.warned, local)
	}

	c.data = local
	expect("reached " + local)
	c.data = ""

	stop := serveAs(t, serviceUser, local)
	expect("choose one with --data: cohort-data/n1, service")
	stop()
	expect("reached service")
}

func TestDiscoveryIgnoresLinksOfUntrustedUsers(t *testing.T) {
	if !testenv.CanChown(t) {
		t.Skip("cannot give a link to another user (requires CAP_CHOWN)")
	}

	// A link is a path and its target. The first link of each case is given to another user.
	for name, links := range map[string][][2]string{
		"parent":    {{"cohort-data", "second"}},
		"directory": {{"cohort-data/n1", "../second/n1"}},
		"indirect":  {{"between", "second"}, {"cohort-data", "$PWD/between/"}},
		"socket":    {{"cohort-data/n1/" + api.SocketName, "../../second/n1/" + api.SocketName}},
	} {
		t.Run(name, func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}

			t.Chdir(t.TempDir())
			t.Setenv("COHORT_DATA", "")
			serveAs(t, 0, "second/n1")
			must(os.WriteFile("second/n1/identity", nil, 0o600))
			for _, link := range links {
				must(os.MkdirAll(filepath.Dir(link[0]), 0o700))
				must(os.Symlink(os.ExpandEnv(link[1]), link[0]))
			}

			c := &cli{service: service{dataDir: "service"}}
			client, err := c.dial()
			must(err)
			_, err = client.Status(t.Context())
			must(err)
			if name != "socket" {
				_, err = c.findDataDir()
				must(err)
			}

			must(os.Lchown(links[0][0], 4711, -1))
			if _, err := client.Status(t.Context()); err == nil || !strings.Contains(err.Error(), "uid 4711") {
				t.Errorf("status through a link that changed after discovery: %v", err)
			}
			if _, err := c.dial(); err == nil || len(c.warned) != 1 {
				t.Errorf("dial = %v with warnings %q, want an error and one warning", err, c.warned)
			}
			if dir, err := c.findDataDir(); err == nil {
				t.Errorf("recover would use %s", dir)
			}

			c.data = "cohort-data/n1"
			client, err = c.dial()
			must(err)
			_, err = client.Status(t.Context())
			must(err)
		})
	}
}

func TestRecoverUsesServiceDirectoryOnlyWithoutLocalNodes(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("COHORT_DATA", "")
	c := &cli{service: service{dataDir: "service"}}

	for _, step := range []struct{ added, want string }{
		{"elsewhere", ""},
		{"service", "service"},
		{"cohort-data/n1", "cohort-data/n1"},
		{"cohort-data/n2", ""},
	} {
		os.MkdirAll(step.added, 0o700)
		if err := os.WriteFile(filepath.Join(step.added, "identity"), nil, 0o600); err != nil {
			t.Fatal(err)
		}

		if got, err := c.findDataDir(); got != step.want || (err == nil) != (step.want != "") {
			t.Errorf("with a node in %s: findDataDir = %q, %v; want %q", step.added, got, err, step.want)
		}
	}
}
