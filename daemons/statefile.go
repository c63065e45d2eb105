package daemons

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/internal/atomicfile"
)

// stateFile is the state file of one guardian: it is there before the guardian may start anything, and goes when everything is
// down and undone. It has no secrets; the ticket is not in it.
type stateFile struct {
	Token           string        `json:"Token"`
	PID             int           `json:"PID"`    // of the guardian
	StartTime       uint64        `json:"Start"`  // of the guardian, see process
	KernelBootID    string        `json:"Kernel"` // the kernel's boot id: after a reboot the pid says nothing
	Legion          string        `json:"Legion"`
	Epoch           uint64        `json:"Epoch"`
	Node            string        `json:"Node"`
	Incarnation     uint64        `json:"Boot"`
	Cgroup          proc.Cgroup   `json:"Leaf"`
	UnlordHooks     []string      `json:"UnlordHooks,omitempty"`
	HookTimeout     time.Duration `json:"HookTimeout,omitempty"`
	ShutdownTimeout time.Duration `json:"EndsIn"` // how long the guardian takes at most once its node is dead
}

const stateFileSuffix = ".guardian"

// kernelBootID is different after each start of the machine.
func kernelBootID() string {
	b, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // without it: empty on both sides, and the pid decides
	return strings.TrimSpace(string(b))
}

func (n *stateFile) write(path string) error {
	b, err := json.Marshal(n)
	if err != nil {
		return err
	}
	if len(n.UnlordHooks) > 0 { // a machine that was lost runs them at its next start
		return atomicfile.Write(path, b)
	}
	if err := os.WriteFile(path+".new", b, 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

func readStateFile(path string) (*stateFile, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	n := new(stateFile)
	if err := json.Unmarshal(b, n); err != nil {
		return nil, fmt.Errorf("%s: %w: %w", path, errInvalidStateFile, err)
	}
	if len(n.Token) < 16 || strings.ContainsAny(n.Token, "/=\x00") || n.Cgroup != "" && !strings.HasPrefix(filepath.Base(string(n.Cgroup)), proc.CgroupPrefix) {
		return nil, fmt.Errorf("%s: %w", path, errInvalidStateFile)
	}
	return n, nil
}

// errInvalidStateFile says that a file is no state file. Those without unlord hooks are not synced, so this is what a power failure may
// leave, after which nothing lives anyway.
var errInvalidStateFile = errors.New("daemons: not a guardian's state file")

// listStateFiles is the paths of all state files in dir, one that was never finished excepted: it names nothing that was started.
func listStateFiles(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var out []string
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), stateFileSuffix) {
			out = append(out, filepath.Join(dir, e.Name()))
		}
	}
	return out, nil
}
