package cgroupmem

import (
	"fmt"
	"testing"
	"testing/fstest"
)

const (
	mib       = 1 << 20
	testLimit = 512 * mib
	ownMiB    = 20
)

// statV2 returns a memory.stat with the given unreclaimable memory, and with page cache.
func statV2(usedMiB int) string { return stat("", usedMiB) }

// statV1 is like statV2. Its fields without a prefix omit the descendants.
func statV1(usedMiB int) string { return stat("", 3) + stat("total_", usedMiB) }

func stat(prefix string, usedMiB int) string {
	return fmt.Sprintf("%[1]sinactive_anon %[2]d\n%[1]sactive_anon %[3]d\n%[1]sinactive_file %[4]d\n%[1]sactive_file %[4]d\n%[1]sunevictable %[3]d\n",
		prefix, (usedMiB-2)*mib, mib, 90*mib)
}

// newRoot returns a file system with the given files below /sys/fs/cgroup.
func newRoot(membership string, files map[string]string) fstest.MapFS {
	root := fstest.MapFS{
		"proc/self/cgroup": {Data: []byte(membership)},
		"proc/self/status": {Data: fmt.Appendf(nil, "VmRSS:\t   99999 kB\nRssAnon:\t   %d kB\nRssFile:\t   30000 kB\n", ownMiB<<10)},
	}
	for name, text := range files {
		root["sys/fs/cgroup/"+name] = &fstest.MapFile{Data: []byte(text)}
	}
	return root
}

func TestOthersAreMeasuredInCgroupThatHasLimit(t *testing.T) {
	limit := fmt.Sprintln(testLimit)
	const hybrid = "5:cpu,cpuacct:/\n4:memory:/docker/1/app\n0::/other\n"

	for name, tt := range map[string]struct {
		membership string
		files      map[string]string // the right cgroup uses 300 MiB
	}{
		"container": {"0::/\n", map[string]string{"memory.max": limit, "memory.stat": statV2(300)}},
		"service without a limit": {"0::/slice/app\n", map[string]string{
			"memory.stat": statV2(500), "slice/memory.stat": statV2(400), "slice/app/memory.stat": statV2(300), "slice/app/memory.max": "max\n",
		}},
		"limit of a slice": {"0::/slice/app\n", map[string]string{
			"memory.stat": statV2(500), "slice/memory.max": limit, "slice/memory.stat": statV2(300), "slice/app/memory.stat": statV2(100),
		}},
		"equal limits": {"0::/pod/app\n", map[string]string{
			"pod/memory.max": limit, "pod/memory.stat": statV2(300), "pod/app/memory.max": limit, "pod/app/memory.stat": statV2(100),
		}},
		"larger limit of a slice": {"0::/slice/app\n", map[string]string{
			"slice/memory.max": "9" + limit, "slice/memory.stat": statV2(400), "slice/app/memory.max": limit, "slice/app/memory.stat": statV2(300),
		}},
		"controller only in the parent": {"0::/app/node\n", map[string]string{
			"memory.stat": statV2(500), "app/memory.stat": statV2(300), "app/node/cgroup.procs": "",
		}},
		"version 1": {hybrid, map[string]string{
			"memory/docker/1/memory.limit_in_bytes": limit, "memory/docker/1/memory.stat": statV1(300), "memory/docker/1/app/memory.stat": statV1(100),
		}},
		"version 1 in a container":         {hybrid, map[string]string{"memory/memory.stat": statV1(300)}},
		"version 1 service in a container": {hybrid, map[string]string{"memory/memory.stat": statV1(400), "memory/app/memory.stat": statV1(300)}},
	} {
		g, err := Find(newRoot(tt.membership, tt.files), testLimit)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if got, err := g.Others(); got != (300-ownMiB)*mib || err != nil {
			t.Errorf("%s: Others = %d MiB, %v; want %d MiB", name, got/mib, err, 300-ownMiB)
		}
	}
}

// Version 1 keeps the charges of a process in its previous cgroup.
func TestOthersAreNeverNegative(t *testing.T) {
	g, err := Find(newRoot("4:memory:/\n", map[string]string{"memory/memory.stat": statV1(ownMiB / 2)}), testLimit)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := g.Others(); got != 0 || err != nil {
		t.Errorf("Others = %d, %v; want 0", got, err)
	}
}

func TestMissingControllerOrFieldIsError(t *testing.T) {
	if _, err := Find(newRoot("0::/app\n", map[string]string{"app/cgroup.procs": ""}), testLimit); err == nil {
		t.Error("found a cgroup without a memory controller")
	}

	g, err := Find(newRoot("0::/\n", map[string]string{"memory.stat": "inactive_anon 1\nunevictable 1\n"}), testLimit)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := g.Others(); err == nil {
		t.Errorf("Others = %d without active_anon, want an error", got)
	}
}
