package harness

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Processes returns the live processes that the cluster started, directly or indirectly. It finds them by environment
// tag or, because guardians have their own environment, by working directory.
func (c *Cluster) Processes() []Process {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		c.T.Fatal(err)
	}

	var out []Process
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}

		env, err := os.ReadFile(filepath.Join("/proc", e.Name(), "environ"))
		if err != nil {
			continue
		}

		cwd, _ := os.Readlink(filepath.Join("/proc", e.Name(), "cwd"))
		if !bytes.Contains(env, []byte(c.EnvTag+"\x00")) && cwd != c.Dir {
			continue
		}
		stat, err := os.ReadFile(filepath.Join("/proc", e.Name(), "stat"))
		if err != nil || strings.Contains(string(stat), ") Z ") {
			continue
		}

		line, err := os.ReadFile(filepath.Join("/proc", e.Name(), "cmdline"))
		if err != nil || len(line) == 0 {
			continue
		}

		m := Process{PID: pid, Command: strings.ReplaceAll(strings.TrimRight(string(line), "\x00"), "\x00", " ")}
		for kv := range strings.SplitSeq(string(env), "\x00") {
			if v, ok := strings.CutPrefix(kv, "COHORT_EPOCH="); ok {
				m.epoch = v
			}
			if v, ok := strings.CutPrefix(kv, "COHORT_NODE="); ok {
				m.Node = v
			}
		}
		out = append(out, m)
	}
	return out
}

// Process describes one process of a Cluster. The epoch and node are set for processes that a legion runs.
type Process struct {
	PID           int
	Command, Node string
	epoch         string
}

// Daemons returns the processes that a legion runs, excluding guardians.
func (c *Cluster) Daemons() []Process {
	var out []Process
	for _, m := range c.Processes() {
		if m.epoch != "" && !strings.HasPrefix(m.Command, Binary) && !strings.Contains(m.Command, "guardian") {
			out = append(out, m)
		}
	}
	return out
}

// KillProcesses kills all of Processes, and waits until none is left.
func (c *Cluster) KillProcesses() {
	for end := time.Now().Add(WaitTimeout); time.Now().Before(end); {
		all := c.Processes()
		if len(all) == 0 {
			return
		}
		for _, m := range all {
			_ = syscall.Kill(m.PID, syscall.SIGKILL) // it may already have exited
		}
		time.Sleep(10 * time.Millisecond)
	}
	c.T.Errorf("processes that cannot be killed: %v", c.Processes())
}

// WatchEpochOverlap polls the live daemons until stop is called. stop fails the test if daemons of two epochs were ever
// alive at the same time.
func (c *Cluster) WatchEpochOverlap() (stop func()) {
	c.T.Helper()
	quit, gone := make(chan struct{}), make(chan struct{})
	var both []string
	go func() {
		defer close(gone)
		for {
			// A scan of /proc is not atomic: one process may exit before another starts. Only processes that also
			// appear in a second scan were certainly alive together.
			first := c.Daemons()
			epochs := map[string]string{}
			for _, m := range first {
				epochs[m.epoch] = fmt.Sprintf("%s of %s (pid %d)", m.Command, m.Node, m.PID)
			}

			if len(epochs) > 1 {
				still := map[string]bool{}
				for _, m := range c.Daemons() {
					if slices.Contains(first, m) {
						still[m.epoch] = true
					}
				}

				if len(still) > 1 {
					both = append(both, fmt.Sprint(epochs))
				}
			}

			select {
			case <-quit:
				return
			case <-time.After(time.Millisecond):
			}
		}
	}()

	return sync.OnceFunc(func() {
		c.T.Helper()
		close(quit)
		<-gone
		if len(both) > 0 {
			c.T.Errorf("daemons of two epochs alive at once, %d times; first: %s", len(both), both[0])
		}
	})
}

// ProcStatusField returns one field of the text of /proc/PID/status.
func ProcStatusField(status []byte, name string) string {
	_, rest, _ := strings.Cut(string(status), "\n"+name+":")
	line, _, _ := strings.Cut(rest, "\n")
	return strings.TrimSpace(line)
}
