//go:build integration

package static

import (
	"net/http"
	"os"
	"os/exec"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/pathutil"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestDirectoryIsServedAfterItIsMountedAgain(t *testing.T) {
	const inNamespace = "COHORT_TEST_IN_MOUNT_NAMESPACE"
	if os.Getenv(inNamespace) == "" {
		if exec.CommandContext(t.Context(), "unshare", "-Urm", "true").Run() != nil {
			testenv.SkipOrFail(t, "requires user namespaces")
		}
		cmd := exec.CommandContext(t.Context(), "unshare", "-Urm", os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), inNamespace+"=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}

	volume := gatewaytest.WriteTree(t, map[string]string{"a.txt": "a"})
	dir := t.TempDir()
	cfg := Config{CheckDirs: []string{dir}, Protected: &pathutil.Protected{}}
	site, srv := newSite(t, cfg, "route = ^/action/(.*) static:"+dir+"/$1")
	now := time.Now()
	srv.cache.now = func() time.Time { return now }

	for round := range 2 {
		if err := unix.Mount(volume, dir, "", unix.MS_BIND, ""); err != nil {
			t.Fatal(err)
		}
		for _, target := range []string{"/a.txt", "/action/a.txt"} {
			if w := gatewaytest.Do(site, "GET", target); w.Code != http.StatusOK {
				t.Errorf("mount %d: GET %s = %d, want 200", round+1, target, w.Code)
			}
		}

		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Fatal(err)
		}
		now = now.Add(recheckInterval)
	}
}
