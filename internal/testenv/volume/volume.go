// Package volume mounts a file system that stops answering on request, like a shared volume whose server is down. It needs
// root, /dev/fuse and Python 3.
//
// The server is a separate process, because a process that serves its own FUSE mount can deadlock.
package volume

import (
	"bufio"
	_ "embed"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/testenv"
)

//go:embed server.py
var serverSource string

// Kind is how a process waits for a hung volume.
type Kind string

const (
	// Killable waits end with SIGKILL, as on a hard NFS mount. close(2) never waits.
	Killable Kind = "killable"
	// Unkillable waits outlast SIGKILL, as on sshfs. close(2) waits too.
	Unkillable Kind = "unkillable"
)

// cacheTime is how long the kernel answers from its cache of names and attributes, with a margin.
const cacheTime = 1100 * time.Millisecond

// Volume is a mounted file system. Its methods are not safe for concurrent use.
type Volume struct {
	// Dir is the mount point. Every user may enter it.
	Dir string
	// Backing is the local directory that holds the files. Access to it never waits, so a test prepares and inspects the files there.
	Backing string

	t        testing.TB
	commands io.WriteCloser
	replies  *bufio.Reader
}

// Mount mounts an empty volume until the end of the test. Cleanups run in reverse order, so defer Resume if a cleanup that is
// registered later waits for a process that uses the volume.
func Mount(t testing.TB, kind Kind) *Volume {
	t.Helper()
	python := testenv.RequireProgram(t, "python3")
	if err := unix.Access("/dev/fuse", unix.R_OK|unix.W_OK); err != nil || os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "mounting a FUSE volume needs root and /dev/fuse")
	}

	parent, err := os.MkdirTemp("", "volume")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(parent) })

	v := &Volume{Dir: filepath.Join(parent, "mount"), Backing: filepath.Join(parent, "backing"), t: t}
	for _, dir := range []string{parent, v.Dir, v.Backing} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}

	v.startServer(exec.Command(python, "-c", serverSource, v.Dir, v.Backing, string(kind)))
	return v
}

// startServer starts the server, and returns once it has mounted the volume.
func (v *Volume) startServer(server *exec.Cmd) {
	v.t.Helper()
	server.Stderr = os.Stderr
	commands, err := server.StdinPipe()
	if err != nil {
		v.t.Fatal(err)
	}
	replies, err := server.StdoutPipe()
	if err != nil {
		v.t.Fatal(err)
	}
	if err := server.Start(); err != nil {
		v.t.Fatal(err)
	}

	v.commands = commands
	v.replies = bufio.NewReader(replies)
	v.t.Cleanup(func() {
		server.Process.Kill() // ends every wait
		server.Wait()
		unix.Unmount(v.Dir, unix.MNT_DETACH) // the test may have unmounted it
	})
	v.awaitReply()
}

// Hang stops answering. It returns once the kernel's cache has expired, so that every later access waits.
func (v *Volume) Hang() {
	v.t.Helper()
	v.send("hang")
	time.Sleep(cacheTime)
}

// Resume answers the calls that wait, and all later ones.
func (v *Volume) Resume() {
	v.t.Helper()
	v.send("resume")
}

// SetDelay delays each later reply by d, like a slow disk. Concurrent calls wait concurrently.
func (v *Volume) SetDelay(d time.Duration) {
	v.t.Helper()
	v.send(fmt.Sprint("delay ", d.Seconds()))
}

// SetCacheTime lets the kernel keep the names and attributes in later replies for d, as NFS does. They then outlast Hang.
func (v *Volume) SetCacheTime(d time.Duration) {
	v.t.Helper()
	v.send(fmt.Sprint("cache ", int(d.Seconds())))
}

func (v *Volume) send(command string) {
	v.t.Helper()
	if _, err := fmt.Fprintln(v.commands, command); err != nil {
		v.t.Fatalf("send %q to the volume's server: %v", command, err)
	}
	v.awaitReply()
}

func (v *Volume) awaitReply() {
	v.t.Helper()
	if _, err := v.replies.ReadString('\n'); err != nil {
		v.t.Fatalf("read from the volume's server: %v", err)
	}
}
