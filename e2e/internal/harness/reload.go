package harness

import (
	"encoding/json"
	"os/exec"
	"strings"
	"time"
)

// ReloadWith writes the node's configuration file and reloads it. The reload must use the given method.
func (p *Node) ReloadWith(ini, method string) {
	c := p.Cluster
	c.T.Helper()
	WriteFile(c.T, c.File, ini)

	var result struct{ Method, Reason string }
	out, code := c.Cohort("reload", "--json", "--data", p.Data)
	err := json.Unmarshal([]byte(out), &result)
	unexplained := method == "exec" && result.Reason == ""
	if code != 0 || err != nil || result.Method != method || unexplained {
		c.T.Fatalf("reload exited with %d, want the method %s:\n%s", code, method, out)
	}
}

// UpgradeResult is the output of `cohort upgrade --json`.
type UpgradeResult struct {
	From    string
	To      string
	PID     int
	Gap     time.Duration `json:"gap_ns"`
	Legions []string      `json:"kept_legions"`
	Daemons int           `json:"kept_daemons"`
	Lost    []string
	Changed []string
}

// Upgrade runs `cohort upgrade` to replace the node's binary with program.
func (p *Node) Upgrade(program string) (u UpgradeResult, out string, code int) {
	p.Cluster.T.Helper()
	cmd := exec.Command(Binary, "upgrade", "--json", "--data", p.Data, "--binary", program)
	var text, errs strings.Builder
	cmd.Stdout, cmd.Stderr = &text, &errs
	if _, isExit := cmd.Run().(*exec.ExitError); !isExit && cmd.ProcessState == nil {
		p.Cluster.T.Fatal("cannot run cohort upgrade")
	}
	_ = json.Unmarshal([]byte(text.String()), &u) // a refused upgrade prints no JSON
	return u, text.String() + errs.String(), cmd.ProcessState.ExitCode()
}
