package harness

import (
	encbinary "encoding/binary"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

// These constants patch package time so that each node can have its own wall clock, because setting the system clock
// would affect the whole machine. The patched time.Now adds an offset that it reads from a file next to the binary.
// Timers and monotonic clocks are unaffected, as with a real clock step.
const (
	originalNowSource = "sec, nsec, mono := runtimeNow()\n\tif mono == 0 {"
	patchedNowSource  = "sec, nsec, mono := runtimeNow()\n\tsec += wallStep()\n\tif mono == 0 {"
	stepSource        = `package time

import (
	"syscall"
	"unsafe"
)

var wallFile = mapWall()

func mapWall() *int64 {
	var path [4096]byte
	n, err := syscall.Readlink("/proc/self/exe", path[:])
	if err != nil {
		return nil
	}
	fd, err := syscall.Open(string(path[:n])+".wall", syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer syscall.Close(fd)
	mem, err := syscall.Mmap(fd, 0, 8, syscall.PROT_READ, syscall.MAP_SHARED)
	if err != nil {
		return nil
	}
	return (*int64)(unsafe.Pointer(&mem[0]))
}

func wallStep() int64 {
	if wallFile == nil {
		return 0
	}
	return *wallFile
}
`
)

// offsetClockBinary builds, once, a cohort binary whose wall clock can be offset, and returns its path.
var offsetClockBinary = sync.OnceValues(func() (path string, err error) {
	dir := filepath.Dir(Beatd)
	root, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		return "", err
	}
	source := filepath.Join(strings.TrimSpace(string(root)), "src", "time", "time.go")
	text, err := os.ReadFile(source)
	if err != nil {
		return "", err
	}
	if strings.Count(string(text), originalNowSource) != 1 {
		return "", fmt.Errorf("cannot patch %s: time.Now differs from Go 1.27", source)
	}
	replace := map[string]string{source: filepath.Join(dir, "time.go"), filepath.Join(filepath.Dir(source), "step.go"): filepath.Join(dir, "step.go")}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	for name, text := range map[string]string{
		"time.go": strings.Replace(string(text), originalNowSource, patchedNowSource, 1), "step.go": stepSource, "overlay.json": string(overlay),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			return "", err
		}
	}
	path = filepath.Join(dir, "cohort-steppable")
	build := exec.Command("go", "build", "-trimpath", "-ldflags", "-s -w", "-overlay", filepath.Join(dir, "overlay.json"), "-o", path, module+"/cmd/cohort")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if output, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build cohort with an adjustable wall clock: %w\n%s", err, output)
	}
	return path, nil
})

// SeparateWallClocks gives each node its own copy of the patched binary, and thus its own wall clock.
func (c *Cluster) SeparateWallClocks() {
	path, err := offsetClockBinary()
	if err != nil {
		c.T.Fatal(err)
	}

	binary, err := os.ReadFile(path)
	if err != nil {
		c.T.Fatal(err)
	}

	for _, p := range c.Nodes {
		p.Binary = filepath.Join(c.Dir, "cohort-"+p.Name)
		if err := os.WriteFile(p.Binary, binary, 0o700); err != nil {
			c.T.Fatal(err)
		}
		p.SetClockOffset(0)
	}
}

// SetClockOffset offsets the node's wall clock from the system clock. It takes effect immediately.
func (p *Node) SetClockOffset(by time.Duration) {
	p.Cluster.T.Helper()
	file, err := os.OpenFile(p.Binary+".wall", os.O_CREATE|os.O_WRONLY, 0o600)
	if err == nil {
		defer file.Close()
		_, err = file.Write(encbinary.NativeEndian.AppendUint64(nil, uint64(by/time.Second)))
	}
	if err != nil {
		p.Cluster.T.Fatal(err)
	}
}
