package harness

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/reaper"
	"github.com/cohortd/cohort/internal/testenv"
)

const module = "github.com/cohortd/cohort"

// Binary and Beatd are the paths of the cohort binary and the heartbeat daemon. Main builds both, unless
// COHORT_TEST_BINARY is the absolute path of a file named cohort.
var Binary, Beatd string

// Main builds Binary and Beatd, runs the tests, and exits. No process outlives a panic or a timeout; see package reaper.
func Main(m *testing.M) {
	reaper.Main(func(dir string) int {
		flag.Parse()
		if flag.Lookup("test.list").Value.String() != "" {
			return m.Run()
		}

		_ = os.Setenv("XDG_STATE_HOME", dir) // a generated cluster secret must not reach the real home directory
		Binary, Beatd = filepath.Join(dir, "cohort"), filepath.Join(dir, "beatd")
		builds := map[string]string{Beatd: module + "/e2e/heartbeat/beatd"}
		if existing := os.Getenv("COHORT_TEST_BINARY"); existing != "" {
			Binary = existing
		} else {
			builds[Binary] = module + "/cmd/cohort"
		}

		for out, pkg := range builds {
			if err := testenv.Build(out, pkg); err != nil {
				fmt.Fprintln(os.Stderr, err)
				return 1
			}
		}

		// The tests mostly wait for leases to expire, so four run at a time on any machine. The long tier keeps the default
		// of one for each core, because its clusters must not lose a lease to a busy machine for minutes.
		if f := flag.Lookup("test.parallel"); !longTier && f.Value.String() == strconv.Itoa(runtime.GOMAXPROCS(0)) {
			_ = f.Value.Set("4")
		}
		return m.Run()
	})
}

// GoBuild builds a static binary of pkg in a temporary directory, and returns its path.
func GoBuild(t *testing.T, pkg string, flags ...string) string {
	t.Helper()
	out := filepath.Join(t.TempDir(), filepath.Base(pkg))
	cmd := exec.Command("go", slices.Concat([]string{"build", "-trimpath", "-o", out}, flags, []string{pkg})...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if output, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v\n%s", pkg, err, output)
	}
	return out
}
