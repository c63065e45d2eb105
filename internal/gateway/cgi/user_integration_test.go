//go:build integration

package cgi

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/testenv"
)

// scriptDirEnv makes the test act as the node, which serves the scripts of that directory.
const scriptDirEnv = "CGI_TEST_SCRIPT_DIR"

const printInheritanceScript = `#!/bin/sh
printf 'Content-Type: text/plain\n\n'
id -u
(: </dev/tty) 2>/dev/null && echo terminal
test -e /proc/self/fd/7 && echo descriptor
grep ^CapInh /proc/self/status
`

func TestScriptOfAnotherUserInheritsNoTerminalDescriptorOrCapability(t *testing.T) {
	if dir := os.Getenv(scriptDirEnv); dir != "" {
		site := newSite(t, Config{Dirs: []Dir{{Path: dir}}, User: &syscall.Credential{Uid: 65534, Gid: 65534}})
		if got, want := gatewaytest.Do(site, "GET", "/s.sh").Body.String(), "65534\nCapInh:\t0000000000000000\n"; got != want {
			t.Errorf("the script prints %q, want %q", got, want)
		}
		return
	}
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "requires root")
	}

	for _, fileSystem := range []string{"tmpfs", "ramfs"} { // isOnLocalDisk accepts only the first
		dir := t.TempDir()
		if err := os.Chmod(filepath.Dir(dir), 0o755); err != nil {
			t.Fatal(err)
		}

		terminal := openTerminal(t)
		const mountAndRun = `umask 022 && mount -t "$1" -o mode=755 none "$2" && printf %s "$3" >"$2/s.sh" && chmod 755 "$2/s.sh" && exec "$4" "$5"`
		node := exec.Command("/bin/sh", "-c", mountAndRun, "sh", fileSystem, dir, printInheritanceScript, os.Args[0], "-test.run=^"+t.Name()+"$")
		node.Env = append(os.Environ(), scriptDirEnv+"="+dir)
		node.Stdin = terminal
		node.ExtraFiles = []*os.File{7 - 3: terminal}
		node.SysProcAttr = &syscall.SysProcAttr{
			Setsid: true, Setctty: true, AmbientCaps: []uintptr{unix.CAP_KILL}, Unshareflags: unix.CLONE_NEWNS,
		}
		if out, err := node.CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", fileSystem, err, out)
		}
	}
}

// openTerminal returns the slave side of a new pseudoterminal.
func openTerminal(t *testing.T) *os.File {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { master.Close() })

	if err := unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	number, err := unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}

	slave, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { slave.Close() })
	return slave
}
