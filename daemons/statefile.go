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
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/daemons/vip"
	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

// stateFile is the on-disk record of one guardian, which Sweep reads after a crash. It is written before the guardian
// may start anything, and removed once all processes have exited and the unlord hooks have succeeded. It contains no
// secrets; in particular, it omits the release ticket.
type stateFile struct {
	Token           string        `json:"token"`
	PID             int           `json:"pid"`            // of the guardian
	StartTime       uint64        `json:"start_time"`     // of the guardian; see proc.Process
	KernelBootID    string        `json:"kernel_boot_id"` // PID and StartTime are meaningless after a reboot
	Legion          string        `json:"legion"`
	Epoch           uint64        `json:"epoch"`
	Node            string        `json:"node"`
	Incarnation     uint64        `json:"incarnation"`
	Cgroup          proc.Cgroup   `json:"cgroup"`
	Users           []uint32      `json:"users,omitempty"` // see proc.Tree; the next run may have other privileges
	VIPs            []vip.Address `json:"vips,omitempty"`
	UnlordHooks     []string      `json:"unlord_hooks,omitempty"`
	WorkDir         string        `json:"work_dir,omitempty"`
	EpochDir        string        `json:"epoch_dir,omitempty"`
	HookTimeout     time.Duration `json:"hook_timeout,omitempty"`
	ShutdownTimeout time.Duration `json:"shutdown_timeout"` // longest time the guardian needs after the node dies
}

const stateFileSuffix = ".guardian"

// kernelBootID returns an ID that changes at every boot of the machine.
func kernelBootID() string {
	b, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // if unreadable, all IDs are empty and the PID alone decides
	return strings.TrimSpace(string(b))
}

func (f *stateFile) write(path string) error {
	b, err := json.Marshal(f)
	if err != nil {
		return err
	}
	if len(f.UnlordHooks) > 0 { // sync, so that the hooks still run after a power failure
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

	if len(b) == 0 {
		return nil, fmt.Errorf("%s: %w", path, errEmptyStateFile)
	}

	file := new(stateFile)
	if err := json.Unmarshal(b, file); err != nil {
		return nil, fmt.Errorf("%s: %w: %w", path, errInvalidStateFile, err)
	}

	if len(file.Token) < 16 || strings.ContainsAny(file.Token, "/=\x00") ||
		(file.Cgroup != "" && !strings.HasPrefix(filepath.Base(string(file.Cgroup)), proc.CgroupPrefix)) {
		return nil, fmt.Errorf("%s: %w", path, errInvalidStateFile)
	}
	return file, nil
}

// removeStateFile removes a state file and the record of failed hooks beside it. Neither needs to exist.
func removeStateFile(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	os.Remove(protocol.FailurePath(path)) // usually absent
	return nil
}

// errInvalidStateFile means that a state file is corrupt.
var errInvalidStateFile = errors.New("daemons: invalid guardian state file")

// errEmptyStateFile is normal after a power failure, because files without unlord hooks are not synced. No process
// survives that, so nothing is lost.
var errEmptyStateFile = fmt.Errorf("%w: it is empty", errInvalidStateFile)

// listStateFiles returns the paths of the state files in dir. It skips temporary files: a guardian starts nothing until
// its state file is complete.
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
