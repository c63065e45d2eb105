//go:build integration

package operations

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv/volume"
)

const volumeIni = "[cohort]\ndisable-logging = true\nreload-mercy = 1\nroute = ^/ping break:200 OK\n"

// wantNoFailure stops load, and checks that all of its requests have succeeded.
func wantNoFailure(t *testing.T, load *httpcheck.Load) {
	t.Helper()
	load.Stop()
	if failure := load.FirstFailure.Load(); failure != nil {
		t.Errorf("%d requests failed, the first with %s", load.Failed.Load(), *failure)
	}
	if load.Succeeded.Load() == 0 {
		t.Error("no request succeeded")
	}
}

// wantRefusal runs a command that must fail with a message that contains text.
func wantRefusal(t *testing.T, n *harness.Node, command, text string) {
	t.Helper()
	cmd := n.StartAdmin(command)
	for start := time.Now(); !cmd.Exited(); time.Sleep(50 * time.Millisecond) {
		if time.Since(start) > time.Minute {
			t.Fatalf("%s hangs", command)
		}
	}
	cmd.Expect(1, text)
}

func TestUpgradeIsRefusedWhileThreadIsBlocked(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name string
		kind volume.Kind
		ini  string
	}{
		{"touch-reload", volume.Unkillable, "touch-reload = VOLUME/file\n"},
		{"static request", volume.Unkillable, "route = ^/file static:VOLUME/file\n"},
		{"pidfile of standby", volume.Killable, "legion = web 1\nlegion-quorum = web 2\nlegion-smart-attach-daemon = web VOLUME/pid sleep 1000\n"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			v := volume.Mount(t, tc.kind)
			harness.WriteFile(t, filepath.Join(v.Backing, "file"), "text")
			ini := volumeIni + strings.ReplaceAll(tc.ini, "VOLUME", v.Dir)
			n := harness.StartNode(t, ini)
			load := httpcheck.StartLoad(n.HTTP, "/ping", 2, false)
			defer wantNoFailure(t, load)
			defer v.Resume()

			v.Hang()
			go func() {
				if resp, err := http.Get("http://" + n.HTTP + "/file"); err == nil {
					resp.Body.Close()
				}
			}()
			time.Sleep(1500 * time.Millisecond) // files are polled once per second
			wantRefusal(t, n, "upgrade", "a thread is blocked")

			n.ReloadWith(ini+"route = ^/new break:200 OK\n", "swap")
			harness.WriteFile(t, n.Cluster.File, ini+"attach-daemon = sleep 1000\n")
			wantRefusal(t, n, "reload", "a thread is blocked")

			v.Resume()
			if _, out, code := n.Upgrade(harness.Binary); code != 0 {
				t.Errorf("upgrade exited with %d after the volume returned: %s", code, out)
			}
		})
	}
}

func TestUpgradeIsRefusedIfCheckOfBinaryHangs(t *testing.T) {
	t.Parallel()
	for _, command := range []string{"reload", "upgrade --binary VOLUME/cohort"} {
		t.Run(strings.Fields(command)[0], func(t *testing.T) {
			t.Parallel()
			v := volume.Mount(t, volume.Unkillable)
			n := harness.StartNode(t, volumeIni)
			load := httpcheck.StartLoad(n.HTTP, "/ping", 2, false)
			defer wantNoFailure(t, load)
			defer v.Resume()

			v.Hang()
			harness.WriteFile(t, n.Cluster.File, volumeIni+"ini = "+v.Dir+"/more.ini\n")
			wantRefusal(t, n, strings.ReplaceAll(command, "VOLUME", v.Dir), "check for a hung file system")
			n.ReloadWith(volumeIni, "swap")
		})
	}
}

// The kernel answers stat from its cache, but execve waits.
func TestUpgradeIsRefusedIfCachedBinaryHangs(t *testing.T) {
	t.Parallel()
	v := volume.Mount(t, volume.Killable)
	v.SetCacheTime(time.Hour)
	binary := filepath.Join(v.Dir, "cohort")
	if err := os.WriteFile(filepath.Join(v.Backing, "cohort"), []byte("#!/bin/sh\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(binary); err != nil {
		t.Fatal(err)
	}

	n := harness.StartNode(t, volumeIni)
	load := httpcheck.StartLoad(n.HTTP, "/ping", 2, false)
	defer wantNoFailure(t, load)
	defer v.Resume()

	v.Hang()
	wantRefusal(t, n, "upgrade --binary "+binary, "check for a hung file system")
}

func TestStopDoesNotWaitForHungPidfile(t *testing.T) {
	t.Parallel()
	v := volume.Mount(t, volume.Killable)
	defer v.Resume()
	n := harness.StartNode(t, volumeIni+"legion = web 1\nlegion-quorum = web 2\nlegion-smart-attach-daemon = web "+v.Dir+"/pid sleep 1000\n")

	v.Hang()
	time.Sleep(1500 * time.Millisecond) // the pidfile is read once per second
	n.Stop()
}

// Threads wait for a file system at every moment, but each wait ends. The data directory is on a real disk.
func TestUpgradeUnderLoadOnSlowDiskIsNotRefused(t *testing.T) {
	t.Parallel()
	const files = 16
	v := volume.Mount(t, volume.Unkillable)
	for i := range files {
		harness.WriteFile(t, filepath.Join(v.Backing, fmt.Sprint(i)), strings.Repeat("x", 100))
	}

	c := harness.NewCluster(t, 1, fmt.Sprintf(`[cohort]
disable-logging = true
cache2 = name=c,items=10
static-map = /files=%s
touch-reload = %[1]s/0
route = ^/ping break:200 OK
route = ^/count cacheinc:key=count,deadline=15s
route = ^/count break:200 OK
`, v.Dir), nil)
	n := c.Nodes[0]
	n.Data = filepath.Join(harness.MountExt4(t, t.TempDir(), "256M"), "data")
	c.StartHealthy()
	defer n.Stop()

	v.SetDelay(200 * time.Millisecond)
	loads := []*httpcheck.Load{httpcheck.StartLoad(n.HTTP, "/ping", 2, false), httpcheck.StartLoad(n.HTTP, "/count", 4, false)}
	for i := range files {
		loads = append(loads, httpcheck.StartLoad(n.HTTP, fmt.Sprint("/files/", i), 1, false))
	}

	for range 3 {
		time.Sleep(time.Second)
		if _, out, code := n.Upgrade(harness.Binary); code != 0 {
			t.Errorf("upgrade exited with %d: %s", code, out)
		}
	}

	var stops sync.WaitGroup
	for _, load := range loads {
		stops.Go(func() { wantNoFailure(t, load) })
	}
	stops.Wait()
}
