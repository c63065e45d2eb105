// Package cgroupmem measures the memory that the other processes of a cgroup use. It works with both versions of cgroups; see
// cgroups(7).
//
// It counts what the kernel cannot reclaim without swap: anonymous, shared and locked memory, and files on a tmpfs. It does not
// count the page cache, which fills any limit in time. Nor does it count the kernel's memory, such as socket buffers, because
// that cannot be attributed to a process.
package cgroupmem

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strconv"
	"strings"
)

// version has the names that differ between the versions of cgroups.
type version struct {
	mount      string
	limitFile  string
	statPrefix string // of the fields of memory.stat that include the descendants
}

var (
	v1 = version{mount: "sys/fs/cgroup/memory", limitFile: "memory.limit_in_bytes", statPrefix: "total_"}
	v2 = version{mount: "sys/fs/cgroup", limitFile: "memory.max"}
)

// Group is the cgroup whose processes share a memory limit with this process.
type Group struct {
	version
	root fs.FS
	dir  string
}

// Find returns the outermost cgroup of this process that has the given limit in bytes. If none has, as when the limit is the
// memory of the machine, it returns the process's own. root is the root of the file system.
func Find(root fs.FS, limit int64) (*Group, error) {
	membership, err := fs.ReadFile(root, "proc/self/cgroup")
	if err != nil {
		return nil, err
	}

	v, own := parseMembership(string(membership))
	g := &Group{version: v, root: root}
	for dir := g.locate(own); strings.HasPrefix(dir, v.mount); dir = path.Dir(dir) {
		if !g.exists(path.Join(dir, "memory.stat")) {
			continue // its memory is charged to the parent
		}

		text, _ := fs.ReadFile(root, path.Join(dir, v.limitFile)) // the root cgroup has none
		hasLimit := strings.TrimSpace(string(text)) == strconv.FormatInt(limit, 10)
		if g.dir == "" || hasLimit {
			g.dir = dir
		}
	}

	if g.dir == "" {
		return nil, errors.New("no memory controller is mounted at /" + v.mount)
	}
	return g, nil
}

// parseMembership returns the hierarchy with the memory controller and the path in it, given the text of /proc/self/cgroup.
func parseMembership(text string) (v version, own string) {
	for line := range strings.Lines(text) {
		_, entry, _ := strings.Cut(strings.TrimSuffix(line, "\n"), ":")
		controllers, cgroup, _ := strings.Cut(entry, ":")
		if slices.Contains(strings.Split(controllers, ","), "memory") {
			return v1, cgroup
		}
		if controllers == "" {
			own = cgroup
		}
	}
	return v2, own
}

// locate returns the directory of a cgroup. A container may mount only its own part of the hierarchy, which then lacks the first
// elements of the path.
func (g *Group) locate(cgroup string) string {
	for cgroup != "" && !g.exists(path.Join(g.mount, cgroup)) {
		_, cgroup, _ = strings.Cut(cgroup, "/")
	}
	return path.Join(g.mount, cgroup)
}

func (g *Group) exists(name string) bool {
	_, err := fs.Stat(g.root, name)
	return err == nil
}

// Others returns the unreclaimable bytes of the cgroup and its descendants, less the anonymous memory of this process.
func (g *Group) Others() (int64, error) {
	// This process may grow or shrink between two reads. With the larger of its sizes, that is not attributed to the others.
	before, beforeErr := g.ownBytes()
	total, totalErr := g.sumFields(path.Join(g.dir, "memory.stat"), g.statPrefix, "active_anon", "inactive_anon", "unevictable")
	after, afterErr := g.ownBytes()
	if err := errors.Join(beforeErr, totalErr, afterErr); err != nil {
		return 0, err
	}
	return max(total-max(before, after), 0), nil
}

func (g *Group) ownBytes() (int64, error) {
	kiB, err := g.sumFields("proc/self/status", "", "RssAnon:")
	return kiB << 10, err
}

// sumFields returns the sum of the numbers that follow the given names, each with prefix, at the start of a line in file.
func (g *Group) sumFields(file, prefix string, names ...string) (sum int64, err error) {
	text, err := fs.ReadFile(g.root, file)
	if err != nil {
		return 0, err
	}

	for _, name := range names {
		_, rest, _ := strings.Cut("\n"+string(text), "\n"+prefix+name)
		var n int64
		if _, err := fmt.Sscan(rest, &n); err != nil {
			return 0, fmt.Errorf("read %s%s in /%s: %w", prefix, name, file, err)
		}
		sum += n
	}
	return sum, nil
}
