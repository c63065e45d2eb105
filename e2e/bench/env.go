package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// An env owns the directory, processes and connections of one side.
type env struct {
	ctx      context.Context // done when the run is interrupted
	binary   string          // the cohort binary of this side
	dir      string          // contains the files "4k" and "3", named after their sizes, and the directory "share"
	slowDisk bool            // start applies delaySyncs
	procs    []*exec.Cmd
	cleanups []func()

	environ   []string // additional environment variables of the processes
	traceDisk bool     // start applies traceDiskCalls
	cohortTLS bool     // the nodes serve HTTPS with cert.pem
	cohortLog bool     // the nodes log each request
}

func (e *env) open() error {
	dir, err := os.MkdirTemp("", "cohort-bench-")
	if err != nil {
		return err
	}
	e.dir = dir
	e.onClose(func() { os.RemoveAll(dir) })
	return errors.Join(os.Chmod(dir, 0o755), // nginx workers run as another user
		os.WriteFile(e.path("4k"), bytes.Repeat([]byte("x"), 4096), 0o644),
		os.WriteFile(e.path("3"), []byte("ok\n"), 0o644),
		os.Mkdir(e.path("share"), 0o777))
}

func (e *env) onClose(f func()) { e.cleanups = append(e.cleanups, f) }

// close releases everything. The env can then be opened again.
func (e *env) close() {
	for _, f := range slices.Backward(e.cleanups) {
		f()
	}
	e.procs, e.cleanups = nil, nil
}

func (e *env) path(name string) string { return filepath.Join(e.dir, name) }

// startWithConfig starts a command with one more argument: a file that contains config, with DIR replaced by e.dir.
func (e *env) startWithConfig(config string, command ...string) error {
	file := e.path(fmt.Sprintf("config%d.ini", len(e.procs)))
	if err := os.WriteFile(file, []byte(strings.ReplaceAll(config, "DIR", e.dir)+"\n"), 0o600); err != nil {
		return err
	}
	return e.start(exec.Command(command[0], append(command[1:], file)...))
}

// start runs cmd in its own process group until e is closed.
func (e *env) start(cmd *exec.Cmd) error {
	if e.slowDisk {
		cmd = delaySyncs(cmd)
	}
	if e.traceDisk {
		cmd = traceDiskCalls(cmd, e.diskTrace(len(e.procs)))
	}

	// Output goes to a file, because reading a pipe would cost this process CPU time.
	log, err := os.OpenFile(e.path("output"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	cmd.Env = append(cmd.Environ(), "XDG_CONFIG_HOME="+e.dir, "XDG_DATA_HOME="+e.dir) // Caddy saves state there
	cmd.Env = append(cmd.Env, e.environ...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGINT}
	if err := cmd.Start(); err != nil {
		return err
	}
	e.procs = append(e.procs, cmd)
	e.onClose(func() { kill(cmd) })
	return nil
}

// kill sends SIGKILL to the process group of cmd, unless it was killed before, and waits for cmd.
func kill(cmd *exec.Cmd) {
	if cmd.ProcessState == nil {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
	}
}

// await calls try until it succeeds, for up to 20 s. Its error includes the end of the servers' output.
func (e *env) await(try func(ctx context.Context) error) error {
	ctx, cancel := context.WithTimeout(e.ctx, 20*time.Second)
	defer cancel()
	var last error
	for ctx.Err() == nil {
		if last = try(ctx); last == nil {
			return nil
		}
		e.sleep(50 * time.Millisecond)
	}
	output, _ := os.ReadFile(e.path("output")) // informational only
	return fmt.Errorf("%w\n%s", errors.Join(ctx.Err(), last), output[max(0, len(output)-2000):])
}

// sleep returns after d, or when the run is interrupted.
func (e *env) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-e.ctx.Done():
	}
}

// lastPort starts below the ephemeral range, so that no outgoing connection takes a port before its server binds it.
var lastPort = 10_000 + rand.IntN(10_000)

// freeAddr returns a new loopback address that is free for TCP and UDP.
func freeAddr() string {
	for lastPort++; lastPort < 1<<16; lastPort++ {
		addr := fmt.Sprintf("127.0.0.1:%d", lastPort)
		l, err := net.Listen("tcp", addr)
		if err != nil {
			continue
		}
		l.Close()
		if c, err := net.ListenPacket("udp", addr); err == nil {
			c.Close()
			return addr
		}
	}
	panic("no free port on the loopback interface")
}

// procValue returns the sum of the numbers that pattern captures in /proc/PID/file (see proc(5)).
func procValue(pid int, file, pattern string) (float64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	if err != nil {
		return 0, err
	}
	return capturedSum(text, pattern)
}

// procSum adds up procValue over a process and its descendants.
func procSum(pid int, file, pattern string) (float64, error) {
	sum, err := procValue(pid, file, pattern)
	if err != nil {
		return 0, err
	}

	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
	for _, list := range lists {
		children, _ := os.ReadFile(list) // the thread may have exited
		for child := range strings.FieldsSeq(string(children)) {
			id, _ := strconv.Atoi(child)
			n, _ := procSum(id, file, pattern) // the child may have exited
			sum += n
		}
	}
	return sum, nil
}

// cpuSeconds returns the CPU time that commands and their descendants have used.
func cpuSeconds(cmds ...*exec.Cmd) (seconds float64, err error) {
	for _, cmd := range cmds {
		ticks, err := procSum(cmd.Process.Pid, "stat", `\) (?:\S+ ){11}(\d+) (\d+)`) // utime and stime, in units of 10 ms
		if err != nil {
			return 0, err
		}
		seconds += ticks / 100
	}
	return seconds, nil
}

// capturedSum returns the sum of the numbers that the first match of pattern captures.
func capturedSum(text []byte, pattern string) (sum float64, err error) {
	m := regexp.MustCompile(pattern).FindSubmatch(text)
	if m == nil {
		return 0, fmt.Errorf("no match for %s in:\n%s", pattern, text)
	}
	for _, group := range m[1:] {
		n, err := strconv.ParseFloat(string(group), 64)
		if err != nil {
			return 0, err
		}
		sum += n
	}
	return sum, nil
}

// goBenchmark measures a metric that a Go benchmark of the source tree reports.
func goBenchmark(pkg, name, benchtime, metric string) setup {
	return func(e *env) (measureFunc, error) {
		return func(time.Duration) (float64, error) {
			cmd := exec.CommandContext(e.ctx, "go", "test", "-run", "^$", "-bench", name, "-benchtime", benchtime, pkg)
			cmd.Dir = repoRoot
			out, err := cmd.CombinedOutput()
			if err != nil {
				return 0, fmt.Errorf("%w: %s", err, out)
			}
			return capturedSum(out, `([\d.]+) `+metric)
		}, nil
	}
}
