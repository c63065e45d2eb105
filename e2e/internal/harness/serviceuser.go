package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/cohortd/cohort/internal/testenv"
)

const (
	// UnitCapabilities are those of the packaged systemd unit, in the notation of setpriv. UnitCapabilityMask is the
	// same set as /proc shows it.
	UnitCapabilities   = "+sys_admin,+net_admin,+net_raw,+net_bind_service,+setuid,+setgid,+kill"
	UnitCapabilityMask = "00000000002034e0"

	NodeUID, DaemonUID = 64001, 64002
)

// RunAsServiceUser makes the nodes of c start as the packaged unit starts them, with the given ambient capabilities.
func RunAsServiceUser(c *Cluster, capabilities string) {
	c.T.Helper()
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(c.T, "requires root")
	}

	must := func(err error) {
		c.T.Helper()
		if err != nil {
			c.T.Fatal(err)
		}
	}

	program, err := os.ReadFile(Binary) // its directory is private
	must(err)

	syscall.ForkLock.RLock() // a child of a parallel test would inherit the descriptor, and execve would fail with ETXTBSY
	err = os.WriteFile(filepath.Join(c.Dir, "cohort"), program, 0o755)
	syscall.ForkLock.RUnlock()
	must(err)

	for _, dir := range []string{filepath.Dir(c.Dir), c.Dir, filepath.Dir(c.Nodes[0].Data)} {
		must(os.Chmod(dir, 0o777))
	}

	must(os.Chown(c.File, NodeUID, NodeUID))
	must(os.Chown(filepath.Join(c.Dir, "secret"), NodeUID, NodeUID))
	for _, p := range c.Nodes {
		p.Binary = filepath.Join(c.Dir, "cohort")
		p.Wrapper = []string{
			testenv.RequireProgram(c.T, "setpriv"), fmt.Sprint("--reuid=", NodeUID), fmt.Sprint("--regid=", NodeUID), "--clear-groups", "--no-new-privs",
			"--bounding-set=-all," + capabilities, "--inh-caps=-all," + capabilities, "--ambient-caps=-all," + capabilities,
		}
	}
}
