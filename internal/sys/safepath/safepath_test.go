package safepath

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

const appendFlags = os.O_WRONLY | os.O_APPEND | os.O_CREATE

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// enterTree changes to a new directory in which data is protected, and all users can write to open.
func enterTree(t *testing.T) {
	t.Chdir(t.TempDir())
	must(t, os.Chmod(".", 0o755), os.MkdirAll("data/raft", 0o700), os.Mkdir("open", 0o700), os.Chmod("open", 0o777))
	Protect("data")
}

func listen(t *testing.T, path string) {
	l, err := net.Listen("unix", path)
	must(t, err)
	t.Cleanup(func() { l.Close() })
}

func tryDial(t *testing.T, path string) error {
	conn, err := Dial(t.Context(), "unix", path)
	if err != nil {
		return err
	}
	return conn.Close()
}

func tryAppend(path string) error {
	f, err := OpenFile(path, appendFlags, 0o600)
	if err != nil {
		return err
	}
	return f.Close()
}

func TestErrorsMatchStandardLibrary(t *testing.T) {
	enterTree(t)
	must(t, os.WriteFile("file", nil, 0o600), os.Symlink("loop", "loop"), os.Symlink("none/x", "dangling"))

	for _, path := range []string{"none/x", "file/x", "loop", "dangling", "data", "data/..", "/"} {
		_, want := net.Dial("unix", path)
		if got := tryDial(t, path); got == nil || got.Error() != want.Error() {
			t.Errorf("Dial: %v, want %v", got, want)
		}
		_, want = os.OpenFile(path, appendFlags, 0o600)
		if got := tryAppend(path); got == nil || got.Error() != want.Error() {
			t.Errorf("OpenFile: %v, want %v", got, want)
		}
	}

	if got, want := Rename("none", "other"), os.Rename("none", "other"); got.Error() != want.Error() {
		t.Errorf("Rename: %v, want %v", got, want)
	}
}

func TestTrustedLinksAreFollowed(t *testing.T) {
	enterTree(t)
	listen(t, "data/admin.sock")
	must(t, os.Symlink("data", "alias"), tryDial(t, "alias/admin.sock"), tryAppend("alias/log"))

	r, w, err := os.Pipe()
	must(t, err)
	defer r.Close()
	defer w.Close()
	must(t, os.Symlink(fdPath(int(w.Fd())), "stdout"), tryAppend("stdout"))

	configured, err := filepath.Abs("open/data")
	Protect(configured)
	must(t, err, os.Symlink("../data", configured), tryDial(t, configured+"/admin.sock"))
}

func TestMovableLinkDoesNotReachProtectedPath(t *testing.T) {
	enterTree(t)
	listen(t, "data/admin.sock")
	must(t, os.Symlink("../data", "open/dir"), os.Symlink("../data/new", "open/dangling"), tryAppend("log"))

	for name, err := range map[string]error{
		"dial":     tryDial(t, "open/dir/admin.sock"),
		"create":   tryAppend("open/dir/raft/log"),
		"dangling": tryAppend("open/dangling"),
		"chmod":    Chmod("open/dir", 0o777),
		"mkdir":    Mkdir("open/dir/new/", 0o700),
		"remove":   Remove("open/dir/admin.sock"),
		"rename":   Rename("log", "open/dir/log"),
	} {
		if !errors.Is(err, ErrUntrustedLink) {
			t.Errorf("%s: %v, want a refusal", name, err)
		}
	}
	must(t, Remove("open/dir")) // removes the link itself
}

func TestLinkSwappedInAfterCheckIsNotFollowed(t *testing.T) {
	enterTree(t)
	listen(t, "data/admin.sock")
	must(t, os.Symlink("../data/admin.sock", "open/socket"), tryAppend("open/socket.swap"))
	must(t, os.Symlink("../data/new", "open/log"), tryAppend("open/log.swap"))

	var swapper sync.WaitGroup
	t.Cleanup(swapper.Wait)
	swapper.Go(func() {
		for t.Context().Err() == nil {
			for _, name := range []string{"open/socket", "open/log"} {
				_ = unix.Renameat2(unix.AT_FDCWD, name, unix.AT_FDCWD, name+".swap", unix.RENAME_EXCHANGE)
			}
		}
	})

	for range 5000 {
		if tryDial(t, "open/socket") == nil {
			t.Fatal("connected to the protected socket")
		}
		if err := tryAppend("open/log"); err != nil && !strings.Contains(err.Error(), "symbolic link") {
			t.Fatal(err)
		}
	}
	if _, err := os.Stat("data/new"); err == nil {
		t.Error("created a file in the protected directory")
	}
}
