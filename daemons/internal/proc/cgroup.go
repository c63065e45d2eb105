package proc

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Cgroup is the path of a cgroup v2 directory that contains the processes started by one guardian, but not the guardian
// itself. The empty Cgroup means that there is none; its methods do nothing.
type Cgroup string

// CgroupPrefix starts the name of every cgroup that cohort creates.
const CgroupPrefix = "cohort-"

// NewCgroup creates a cgroup below this process's own. It fails if cgroup v2 is not mounted or not writable.
func NewCgroup(name string) (Cgroup, error) {
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return "", err
	}

	own, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return "", err
	}

	parent := findOwnCgroup(string(mounts), string(own))
	if parent == "" {
		return "", errors.New("daemons: cgroup v2 is not available")
	}

	dir := filepath.Join(parent, CgroupPrefix+name)
	if err := os.Mkdir(dir, 0o755); err != nil {
		return "", err
	}
	return Cgroup(dir), nil
}

// ServiceCgroup returns the cgroup of the systemd service that started this process. Only Processes may be called on
// it, because it can be in the v1 hierarchy.
func ServiceCgroup() (Cgroup, error) {
	mounts, mountsErr := os.ReadFile("/proc/self/mountinfo")
	own, err := os.ReadFile("/proc/self/cgroup")
	if err := errors.Join(mountsErr, err); err != nil {
		return "", err
	}
	return findServiceCgroup(string(mounts), string(own))
}

func findServiceCgroup(mountinfo, cgroup string) (Cgroup, error) {
	dir := findOwnCgroup(mountinfo, cgroup)
	if _, rest, ok := strings.Cut(cgroup, ":name=systemd:"); ok && dir == "" {
		path, _, _ := strings.Cut(rest, "\n")
		dir = "/sys/fs/cgroup/systemd" + path
	}
	dir = strings.TrimSuffix(dir, "/.control") // with Delegate=yes, systemd runs ExecStopPost in this child
	if !strings.HasSuffix(dir, ".service") {
		return "", fmt.Errorf("cgroup %q is not that of a systemd service", dir)
	}
	return Cgroup(dir), nil
}

// findOwnCgroup returns the directory of this process's cgroup, given the contents of /proc/self/mountinfo and
// /proc/self/cgroup; see proc(5) and cgroups(7). The v2 hierarchy may be mounted anywhere, for example at
// /sys/fs/cgroup/unified, and the mount may cover only a subtree.
func findOwnCgroup(mountinfo, cgroup string) string {
	path := ""
	found := false
	for line := range strings.Lines(cgroup) {
		if rest, ok := strings.CutPrefix(strings.TrimSuffix(line, "\n"), "0::"); ok {
			path = rest
			found = true
		}
	}

	if !found {
		return ""
	}

	for line := range strings.Lines(mountinfo) {
		front, back, ok := strings.Cut(line, " - ")
		fields := strings.Fields(front)
		if !ok || len(fields) < 5 || !strings.HasPrefix(back, "cgroup2 ") {
			continue
		}
		root := unescapeMountinfo(fields[3])
		point := unescapeMountinfo(fields[4])
		below, ok := strings.CutPrefix(path, strings.TrimSuffix(root, "/"))
		if ok && (below == "" || below[0] == '/') {
			return filepath.Join(point, below)
		}
	}
	return ""
}

// unescapeMountinfo decodes the octal escapes in a mountinfo field, such as \040 for a space.
func unescapeMountinfo(s string) string {
	return strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`).Replace(s)
}

// Add moves a process into the cgroup.
func (c Cgroup) Add(pid int) error {
	if c == "" {
		return nil
	}
	return os.WriteFile(filepath.Join(string(c), "cgroup.procs"), []byte(strconv.Itoa(pid)), 0)
}

// Kill kills all processes in the cgroup at once. It fails on kernels before 5.14, so callers also walk the process
// tree.
func (c Cgroup) Kill() error {
	if c == "" {
		return nil
	}
	return os.WriteFile(filepath.Join(string(c), "cgroup.kill"), []byte("1"), 0)
}

// Processes lists the members of the cgroup and of its descendants.
func (c Cgroup) Processes() []Process {
	if c == "" {
		return nil
	}

	var out []Process
	filepath.WalkDir(string(c), func(path string, _ os.DirEntry, err error) error { // errors are skipped below
		if err != nil || filepath.Base(path) != "cgroup.procs" {
			return nil
		}
		b, _ := os.ReadFile(path)
		for word := range bytes.FieldsSeq(b) {
			if pid, err := strconv.Atoi(string(word)); err == nil && pid > 0 {
				if p, err := Stat(pid); err == nil {
					out = append(out, p)
				}
			}
		}
		return nil
	})
	return out
}

// Remove deletes the empty cgroup and any child cgroups that a program created in it.
func (c Cgroup) Remove() error {
	if c == "" {
		return nil
	}

	entries, err := os.ReadDir(string(c))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}

	for _, e := range entries {
		if e.IsDir() {
			err = errors.Join(err, Cgroup(filepath.Join(string(c), e.Name())).Remove())
		}
	}

	// Newer kernels remove a dead process from its cgroup shortly after they report its exit, so retry on EBUSY.
	removed := os.Remove(string(c))
	for tries := 0; errors.Is(removed, unix.EBUSY) && tries < 50; tries++ {
		time.Sleep(2 * time.Millisecond)
		removed = os.Remove(string(c))
	}

	if err := errors.Join(err, removed); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove cgroup: %w", err)
	}
	return nil
}
