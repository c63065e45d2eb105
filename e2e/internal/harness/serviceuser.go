package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/cohortd/cohort/internal/testenv"
)

const (
	// UnitCapabilities are those of the packaged systemd unit, in the notation of setpriv. UnitCapabilityMask is the
	// same set as /proc shows it.
	UnitCapabilities   = "+sys_admin,+net_admin,+net_raw,+net_bind_service,+setuid,+setgid,+kill"
	UnitCapabilityMask = "00000000002034e0"

	NodeUID, DaemonUID = 64001, 64002

	// NodeUserVariable lets programs run as the node's user, unless the configuration has daemons-uid.
	NodeUserVariable = "UWSGI_DAEMONS_UID=64001"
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

	binary := c.CopyProgram(Binary, "cohort")
	for _, dir := range []string{filepath.Dir(c.Dir), c.Dir, filepath.Dir(c.Nodes[0].Data)} {
		must(os.Chmod(dir, 0o777|os.ModeSticky)) // programs can create files, but not replace the configuration
	}

	must(os.Chown(c.File, NodeUID, NodeUID))
	must(os.Chown(filepath.Join(c.Dir, "secret"), NodeUID, NodeUID))
	for _, p := range c.Nodes {
		p.Binary = binary
		p.Wrapper = []string{
			testenv.RequireProgram(c.T, "setpriv"), fmt.Sprint("--reuid=", NodeUID), fmt.Sprint("--regid=", NodeUID), "--clear-groups", "--no-new-privs",
			"--bounding-set=-all," + capabilities, "--inh-caps=-all," + capabilities, "--ambient-caps=-all," + capabilities,
			"env", NodeUserVariable,
		}
	}
}

// CopyProgram copies a program from a private directory to that of c, and returns the new path.
func (c *Cluster) CopyProgram(from, name string) string {
	c.T.Helper()
	program, err := os.ReadFile(from)
	if err != nil {
		c.T.Fatal(err)
	}

	path := filepath.Join(c.Dir, name)
	syscall.ForkLock.RLock() // a child of a parallel test would inherit the descriptor, and execve would fail with ETXTBSY
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(path, program, 0o755); err != nil {
		c.T.Fatal(err)
	}
	return path
}

// RequireDaemonsUID removes NodeUserVariable, so that the node runs as under the packaged unit.
func (p *Node) RequireDaemonsUID() {
	p.Wrapper = slices.DeleteFunc(p.Wrapper, func(arg string) bool { return arg == NodeUserVariable })
}
