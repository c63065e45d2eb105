//go:build integration

package gateway

import (
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/docpage"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// Paths in the recipes for PHP.
const (
	wordPressRoot = "/usr/share/wordpress"
	wordPressData = "/var/lib/wordpress"
	phpSocket     = "/run/php/php8.2-fpm.sock"
)

// Runs the PHP recipe against a real php-fpm.
func TestPHPRecipeRunsScriptsAndHidesPrivateFiles(t *testing.T) {
	socket := startPHP(t)
	c := harness.NewCluster(t, 1, "", nil)
	root := filepath.Join(c.Dir, "www")
	const script = `<?php echo 'ran ', substr(__FILE__, strlen($_SERVER['DOCUMENT_ROOT'])), ' ', $_SERVER['PATH_INFO'] ?? '';`

	for _, name := range []string{
		"wp-content/uploads/evil.php", "wp-content/uploads/kit/index.php",
		"index.php", "remote.php", "wp-admin/index.php", "old.PHP", "config.php.bak", "config.php~", "a.phtml",
		".env", ".git/config", "sub/.htpasswd", ".well-known/.secret", ".well-known/security.txt", "a.css", "avatar.jpg",
	} {
		if err := os.MkdirAll(filepath.Dir(filepath.Join(root, name)), 0o755); err != nil {
			t.Fatal(err)
		}
		harness.WriteFile(t, filepath.Join(root, name), script)
	}

	if err := os.Symlink(filepath.Join(root, "remote.php"), filepath.Join(root, "link.php")); err != nil {
		t.Fatal(err)
	}

	outside := filepath.Join(c.Dir, "outside.js")
	harness.WriteFile(t, outside, "private")
	if err := os.Symlink(outside, filepath.Join(root, "link.js")); err != nil {
		t.Fatal(err)
	}

	harness.WriteFile(t, c.File, phpRecipe(t, root, socket))
	if out, code := c.Cohort("check", c.File, "--http-socket", c.Nodes[0].HTTP); code != 0 || strings.Contains(out, "bypass") {
		t.Fatalf("cohort check: exit code %d: %s", code, out)
	}

	c.StartAll()
	c.WaitReady()

	const hidden, refused = "Not Found", "Forbidden"
	for path, want := range map[string]string{
		"/":                         "ran /index.php ",
		"/2026/hello/":              "ran /index.php ",
		"/index.php/x":              "ran /index.php /x",
		"/remote.php":               "ran /remote.php ",
		"/remote.php/dav/files":     "ran /remote.php /dav/files",
		"/remote.php/dav/a.php/b":   "ran /remote.php /dav/a.php/b",
		"/wp-admin":                 "ran /wp-admin/index.php ",
		"/sub/":                     "ran /index.php ",
		"/sub":                      "ran /index.php ",
		"/missing.php/x":            "ran /index.php ",
		"/avatar.jpg/x.php":         "ran /index.php ",
		"/avatar.jpg/x.php/y":       "ran /index.php ",
		"/index.php/":               "ran /index.php /",
		"/link.js":                  "ran /index.php ",
		"/link.php/":                "ran /remote.php /",
		"/wp-content/uploads/kit/":  refused,
		"/a.css":                    script,
		"/.well-known/security.txt": script,

		"/.env": hidden, "/%2eenv": hidden, "//.env": hidden, "/.git/config": hidden, "/sub/.htpasswd": hidden, "/.well-known/.secret": hidden,
		"/old.PHP": hidden, "/config.php.bak": hidden, "/config.php~": hidden, "/a.phtml": hidden,
		"/wp-content/uploads/evil.php": refused, "/wp-content/uploads/evil.php/x": refused, "/wp-content//uploads/evil.php": refused,
		"/index.php/.": "Bad Request",
	} {
		resp, err := http.Get("http://" + c.Nodes[0].HTTP + path)
		if err != nil {
			t.Fatal(err)
		}

		body, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil || string(body) != want {
			t.Errorf("%s: got %d %q, %v; want %q", path, resp.StatusCode, body, err, want)
		}
	}

	log := c.Nodes[0].Log
	harness.WaitUntil(t, "the refused link is logged", func() bool { return strings.Contains(log.String(), "outside the static directory") })
	if !strings.Contains(log.String(), "static-safe") || !strings.Contains(log.String(), outside) {
		t.Error("the log must name static-safe and the target of the refused link")
	}
}

// startPHP runs php-fpm with the given lines of php.ini until the test ends, and returns the path of its socket.
func startPHP(t *testing.T, settings ...string) string {
	t.Helper()
	php := testenv.RequireProgram(t, "php-fpm", "php-fpm8.2", "php-fpm8.3", "php-fpm8.4")
	dir := harness.MemoryDir(t)
	socket := filepath.Join(dir, "fpm.sock")
	conf := filepath.Join(dir, "fpm.conf")
	harness.WriteFile(t, conf, "[global]\nerror_log = "+dir+"/fpm.log\n[www]\nlisten = "+socket+"\npm = static\npm.max_children = 1\n")

	fpm := exec.Command(php, "--nodaemonize", "--allow-to-run-as-root", "-n", "-y", conf)
	for _, setting := range settings {
		fpm.Args = append(fpm.Args, "-d", setting)
	}
	if err := fpm.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = fpm.Process.Signal(syscall.SIGTERM) // fails only if it has already exited
		_ = fpm.Wait()
	})

	harness.WaitUntil(t, "php-fpm listens", func() bool { return harness.Exists(socket) })
	return socket
}

// phpRecipe returns the PHP recipe for a document root and a socket, without its listener.
func phpRecipe(t *testing.T, root, socket string) string {
	t.Helper()
	recipe := docpage.Block(t, proxyRecipesPage, "PHP", "ini")
	return strings.NewReplacer(wordPressRoot, root, wordPressData, root, phpSocket, socket, "http-socket = :80\n", "").Replace(recipe)
}
