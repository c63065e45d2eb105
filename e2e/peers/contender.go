package main

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// contender is one process of a product: a node, or a client that waits for the lock.
type contender struct {
	cmd    *exec.Cmd
	log    string
	exited chan struct{}
}

// startContender starts a process in its own session, with its output in a log file.
func startContender(dir, name string, command ...string) (*contender, error) {
	log, err := os.Create(filepath.Join(dir, name+".log"))
	if err != nil {
		return nil, err
	}
	defer log.Close()

	c := &contender{cmd: exec.Command(command[0], command[1:]...), log: log.Name(), exited: make(chan struct{})}
	c.cmd.Dir, c.cmd.Stdout, c.cmd.Stderr = dir, log, log
	c.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := c.cmd.Start(); err != nil {
		return nil, err
	}

	go func() {
		_ = c.cmd.Wait() // the exit status is irrelevant
		close(c.exited)
	}()
	return c, nil
}

// stop sends SIGINT, and kills the process group if the process has not exited after 10 s.
func (c *contender) stop() {
	pid := c.cmd.Process.Pid
	_ = syscall.Kill(pid, syscall.SIGCONT)
	_ = syscall.Kill(pid, syscall.SIGINT)
	select {
	case <-c.exited:
	case <-time.After(10 * time.Second):
		_ = syscall.Kill(-pid, syscall.SIGKILL)
		<-c.exited
	}
}

// logTails returns the last lines of every contender's log, for error messages.
func logTails(all []*contender) string {
	var b strings.Builder
	for _, c := range all {
		text, _ := os.ReadFile(c.log)
		lines := bytes.Split(bytes.TrimSpace(text), []byte("\n"))
		fmt.Fprintf(&b, "\n%s: %s", filepath.Base(c.log), bytes.Join(lines[max(0, len(lines)-5):], []byte("\n  ")))
	}
	return b.String()
}

// holderOf returns the PID of the contender that is an ancestor of the daemon.
func holderOf(pid int, all []*contender) (int, error) {
	for up := pid; up > 1; up = parentPID(up) {
		for _, c := range all {
			if c.cmd.Process.Pid == up {
				return up, nil
			}
		}
	}
	return 0, fmt.Errorf("daemon %d belongs to none of the contenders", pid)
}

func parentPID(pid int) int {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0
	}
	_, rest, _ := strings.Cut(string(b), ") ") // the command name may contain spaces
	fields := strings.Fields(rest)
	if len(fields) < 2 {
		return 0
	}
	up, _ := strconv.Atoi(fields[1])
	return up
}

// waitForPort waits up to 10 s until addr accepts connections.
func waitForPort(addr string) error {
	for range 200 {
		c, err := net.Dial("tcp", addr)
		if err == nil {
			return c.Close()
		}
		time.Sleep(50 * time.Millisecond)
	}
	return fmt.Errorf("timed out waiting for a listener on %s", addr)
}
