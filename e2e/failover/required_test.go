//go:build integration

package failover

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

func risingValor(i int) []string { return []string{"--legion", fmt.Sprint("db ", 10+i)} }

func TestRedisRunsOnlyWhileItsVolumeIsMounted(t *testing.T) {
	t.Parallel()
	server := testenv.RequireProgram(t, "redis-server")
	client := testenv.RequireProgram(t, "redis-cli")
	port := fmt.Sprint(testenv.FreePort(t))
	redis := func(args ...string) string {
		out, _ := exec.Command(client, append([]string{"-p", port}, args...)...).Output() // empty while Redis is down
		return strings.TrimSpace(string(out))
	}

	volume := t.TempDir()
	dir := t.TempDir()
	mount := func() {
		if err := syscall.Mount(volume, dir, "", syscall.MS_BIND, ""); err != nil {
			t.Skipf("bind mounts are not available: %v", err)
		}
	}
	unmount := func() { _ = syscall.Unmount(dir, syscall.MNT_DETACH) } // it may not be mounted
	t.Cleanup(unmount)

	c := harness.NewCluster(t, 3, fmt.Sprintf(`[cohort]
legion-check = db required=yes,interval=500ms cmd:mountpoint -q %s
legion-attach-daemon = db %s --bind 127.0.0.1 --port %s --dir %[1]s --appendonly yes
legion-unlord = db cmd:echo >> unlord
legion-failover = db no
`, dir, server, port), risingValor)
	c.StartAll()
	c.WaitReady()

	wantNoRedis := func() {
		c.Nodes[0].WaitAdminOutput("legion", `no lord: .*required legion-check 1 \(mountpoint\) failed`)
		time.Sleep(3 * time.Second) // for an election
		if files, _ := os.ReadDir(dir); len(files) > 0 || redis("ping") != "" {
			t.Fatalf("Redis has run without its volume; the bare directory has %v", files)
		}
	}
	wantNoRedis()

	mount()
	harness.WaitUntil(t, "Redis acknowledges a write", func() bool { return redis("set", "key", "kept") == "OK" })
	c.WaitHealthy()
	c.WaitLord().StartAdmin("step-down db").Expect(0, "")
	hasWrite := func() bool { return redis("get", "key") == "kept" }
	harness.WaitUntil(t, "the next lord has the write", hasWrite)

	before := c.FileText("unlord")
	unmount()
	wantNoRedis()
	if c.FileText("unlord") == before {
		t.Error("the unlord hook has not run")
	}

	mount()
	harness.WaitUntil(t, "Redis returns with the write", hasWrite)
}

func TestRolloutStopsBrokenRequiredCheckAndAppliesItsFix(t *testing.T) {
	t.Parallel()
	const ini = "[cohort]\nlegion-attach-daemon = db sleep 1000\nlegion-check = db required=yes,interval=500ms,start=2s cmd:test -e "
	c := harness.NewCluster(t, 3, ini+"secret\n", risingValor)
	c.StartHealthy()
	first := c.WaitLord()
	rollOut := func(file string) *harness.Command {
		harness.WriteFile(t, c.File, ini+file+"\n")
		return c.Nodes[0].StartAdmin("reload --all --settle 500ms")
	}

	for _, file := range []string{"broken", "also-broken"} {
		rollOut(file).Expect(1, "stopped at node "+first.Name+", after 0 of 3")
		if c.WaitLord() == first {
			t.Fatal("no unchanged member has taken over")
		}
	}

	fixed := filepath.Join(c.Dir, "fixed")
	harness.WriteFile(t, fixed, "")
	rollOut("fixed").Expect(0, "")

	// A fix can also be rolled out while the check fails everywhere.
	if err := os.Remove(fixed); err != nil {
		t.Fatal(err)
	}
	first.WaitAdminOutput("legion", "no lord: .*required legion-check")
	rollOut("secret").Expect(0, "")
	c.WaitLord()
}
