package serving

import (
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
)

// obeyFileModes removes the capabilities of the calling goroutine, so that file modes also apply to root.
func obeyFileModes(t *testing.T) {
	t.Helper()
	runtime.LockOSThread()
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var saved [2]unix.CapUserData
	if err := unix.Capget(&header, &saved[0]); err != nil {
		t.Fatal(err)
	}

	reduced := saved
	reduced[0].Effective = 0
	if err := unix.Capset(&header, &reduced[0]); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if unix.Capset(&header, &saved[0]) == nil { // otherwise the thread ends with the test
			runtime.UnlockOSThread()
		}
	})
}

func TestFilesAreServedFromDirectoriesWithoutReadPermission(t *testing.T) {
	root := gatewaytest.WriteScripts(t, map[string]string{
		"home/ann/a.txt": "ann", "home/ann/own.txt": "-> DIR/home/ann/a.txt", "safe/b.txt": "safe", "secret.txt": "secret",
		"home/ann/safe.txt": "-> DIR/safe/b.txt", "home/ann/out.txt": "-> DIR/secret.txt", "home/ann/up": "-> ../..",
	})
	for _, name := range []string{"home/ann", "safe"} {
		dir := filepath.Join(root, name)
		if err := os.Chmod(dir, 0o311); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { os.Chmod(dir, 0o755) })
	}

	for _, handler := range []string{
		`route = ^/(\w+)/(.*) static:ROOT/home/$1/$2`,
		"route = ^/ann/(.*) static:ROOT/home/ann/$1",
		"route = ^/ann/(.*) file:filename=ROOT/home/ann/$1",
		"static-map = /ann=ROOT/home/ann",
	} {
		t.Run("", func(t *testing.T) {
			site := newResolvingSite(t, strings.ReplaceAll("static-safe = ROOT/safe\n"+handler, "ROOT", root))
			obeyFileModes(t)
			for path, want := range map[string]string{
				"/ann/a.txt": "ann", "/ann/own.txt": "ann", "/ann/safe.txt": "safe",
				"/ann/a.txt/": "404", "/ann/out.txt": "404", "/ann/up/secret.txt": "404", "/ann/missing": "404",
			} {
				if got := site.outcome(path); got != want {
					t.Errorf("%s = %q, want %q, with %s", path, got, want, handler)
				}
			}
		})
	}
}

func TestUnreadableStaticFileIsLoggedAtBoundedRate(t *testing.T) {
	root := gatewaytest.WriteTree(t, map[string]string{"a.png": "a", "closed/b.png": "b", "dir/index.html": "c", "d.js": "d", "d.js.gz": "e"})
	for _, name := range []string{"a.png", "closed", "dir/index.html", "d.js.gz"} {
		path := filepath.Join(root, name)
		if err := os.Chmod(path, 0); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { os.Chmod(path, 0o755) })
	}

	const warning = "no permission to read a static file"
	for _, c := range []struct{ handler, path, file string }{
		{"check-static = ROOT", "/a.png", "a.png"},
		{"check-static = ROOT", "/closed/b.png", "closed/b.png"},
		{"check-static = ROOT", "/dir/", "dir/index.html"},
		{"check-static = ROOT\nstatic-gzip-all = true", "/d.js", "d.js.gz"},
		{"static-map = /=ROOT/closed", "/b.png", "closed/b.png"},
		{"mount = /m=static:ROOT", "/m/a.png", "a.png"},
		{"route = ^/(.*) static:ROOT/$1", "/a.png", "a.png"},
		{"route = ^/(.*) static:ROOT/$1", "/dir/", "dir/index.html"},
		{"route = ^/(.*) static-next:ROOT/$1", "/a.png", "a.png"},
		{"route-run = file-next:filename=ROOT/a.png", "/", "a.png"},
		{"check-static = ROOT", "/missing", ""},
	} {
		t.Run("", func(t *testing.T) {
			var log strings.Builder
			enterSiteDir(t, nil)
			lines := "static-index = index.html\n" + strings.ReplaceAll(c.handler, "ROOT", root) + "\n"
			site := newTestStack(t, lines, Deps{Log: slog.New(slog.NewTextHandler(&log, nil))})
			obeyFileModes(t)

			start := time.Now().Unix()
			for range 100 {
				site.outcome(c.path)
			}
			maxWarnings := 10 * int(time.Now().Unix()-start+1)

			got := log.String()
			warnings := strings.Count(got, warning)
			if (warnings > 0) != (c.file != "") || warnings > maxWarnings || strings.Contains(got, "does not exist") {
				t.Errorf("%+v: %d warnings in the log:\n%s", c, warnings, got)
			}
			if c.file != "" && !strings.Contains(got, "file="+filepath.Join(root, c.file)) {
				t.Errorf("%+v: the log does not name the file:\n%s", c, got)
			}
		})
	}
}
