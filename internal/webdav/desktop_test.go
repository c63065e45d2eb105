//go:build integration

package webdav

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// runScript runs a shell script in a temporary home directory. Every command must succeed.
func runScript(t *testing.T, lines string, run ...string) string {
	t.Helper()
	home := t.TempDir()
	cmd := exec.Command(run[0], append(run[1:], "sh", "-exc", lines)...)
	cmd.Env = append(os.Environ(), "HOME="+home, "XDG_RUNTIME_DIR="+home, "LC_ALL=C.UTF-8")
	cmd.Dir = home
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v:\n%s", run[0], err, out)
	}
	return string(out)
}

// davfs2 mounts a share as a file system. It locks the files that it writes and renames them while they are locked. The
// mount is in its own namespace, so nothing is left behind. The test lists no directory, because davfs2 1.6.1 cannot do
// that on Linux 6.18 with any server.
func TestDavfs2(t *testing.T) {
	program, unshare := testenv.RequireProgram(t, "mount.davfs"), testenv.RequireProgram(t, "unshare")
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "only root can mount")
	}

	if f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0); err != nil {
		testenv.SkipOrFail(t, "no FUSE: "+err.Error())
	} else {
		f.Close()
	}

	url, dir := serveShare(t, Config{Sync: syncNone})
	conf := filepath.Join(t.TempDir(), "conf")
	if err := os.WriteFile(conf, []byte("ask_auth 0\ndelay_upload 0\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	out := runScript(t, fmt.Sprintf(`mount -t tmpfs -o mode=775,gid=davfs2 none /var/cache/davfs2
mkdir at
%s -o conf=%s %s/dav/ at
mkdir at/d
echo one > at/d/f
mv at/d/f at/d/g
echo two >> at/d/g
cp at/d/g "at/é & é"
rm at/d/g
cat "at/é & é"
umount at`, program, conf, url), unshare, "--mount")

	if !strings.HasSuffix(strings.Split(out, "+ umount")[0], "one\ntwo\n") {
		t.Errorf("read back:\n%s", out)
	}
	wantFiles(t, dir, map[string]string{"d/": "", "é & é": "one\ntwo\n"})
}

// GNOME and related file managers access shares through gvfs.
func TestGio(t *testing.T) {
	program, session := testenv.RequireProgram(t, "gio"), testenv.RequireProgram(t, "dbus-run-session")
	if _, err := os.Stat("/usr/libexec/gvfsd-dav"); err != nil {
		testenv.SkipOrFail(t, "not installed: gvfs-backends; make tools installs it")
	}
	url, dir := serveShare(t, Config{Sync: syncNone})
	_, port, err := net.SplitHostPort(strings.TrimPrefix(url, "http://"))
	if err != nil {
		t.Fatal(err)
	}

	out := runScript(t, strings.ReplaceAll(fmt.Sprintf(`at=dav://127.0.0.1:%s/dav
echo one > f
GIO mount $at/
GIO mkdir $at/d
GIO copy f $at/d/f
GIO rename $at/d/f g
GIO copy $at/d/g "$at/é & é"
GIO move $at/d/g $at/h
GIO remove $at/h
GIO info -a standard::size "$at/é & é"
GIO list $at/
GIO cat "$at/é & é"
GIO mount -u $at/`, port), "GIO", program), session, "--")

	if !strings.Contains(out, "standard::size: 4") || !strings.Contains(out, "\none\n") {
		t.Errorf("read back:\n%s", out)
	}
	wantFiles(t, dir, map[string]string{"d/": "", "é & é": "one\n"})
}
