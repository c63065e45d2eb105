// Package proc inspects and kills Linux processes through /proc, pidfds and cgroup v2.
package proc

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Process is one line of /proc: enough to tell it from a later process with the same pid.
type Process struct {
	PID, PPID, Session int
	State              byte // R S D T Z ..., see proc(5)
	Threads            int
	StartTime          uint64 // clock ticks since the machine started
}

// IsZombie says that nothing of it runs any more; it waits to be reaped. The first thread may be dead before the others.
func (p Process) IsZombie() bool { return (p.State == 'Z' || p.State == 'X') && p.Threads <= 1 }

// Stat reads /proc/PID/stat.
func Stat(pid int) (Process, error) {
	b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return Process{}, err
	}
	return parseStat(pid, b)
}

// parseStat starts after the last parenthesis: a program may be called "a) Z 1 (b".
func parseStat(pid int, b []byte) (Process, error) {
	rest := bytes.Fields(b[bytes.LastIndexByte(b, ')')+1:])
	if len(rest) < 20 {
		return Process{}, fmt.Errorf("daemons: /proc/%d/stat has %d fields", pid, len(rest))
	}
	p := Process{PID: pid, State: rest[0][0]}
	var errs [4]error
	p.PPID, errs[0] = strconv.Atoi(string(rest[1]))
	p.Session, errs[1] = strconv.Atoi(string(rest[3]))
	p.Threads, errs[2] = strconv.Atoi(string(rest[17]))
	p.StartTime, errs[3] = strconv.ParseUint(string(rest[19]), 10, 64)
	return p, errors.Join(errs[:]...)
}

// List is all processes that can be seen.
func List() ([]Process, error) {
	dir, err := os.Open("/proc")
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	names, err := dir.Readdirnames(-1)
	if err != nil {
		return nil, err
	}
	var all []Process
	for _, name := range names {
		pid, err := strconv.Atoi(name)
		if err != nil {
			continue // not a process
		}
		p, err := Stat(pid)
		switch {
		case err == nil:
			all = append(all, p)
		case errors.Is(err, unix.EMFILE), errors.Is(err, unix.ENFILE), errors.Is(err, unix.ENOMEM): // else it is gone, or hidden
			return nil, err
		}
	}
	return all, nil
}

// Children lists pid's children from the children file of each of its threads. A kernel without those files makes it
// look at every process.
func Children(pid int) []int {
	tasks, err := os.ReadDir("/proc/" + strconv.Itoa(pid) + "/task")
	if err != nil {
		return nil
	}
	var out []int
	for _, task := range tasks {
		b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/task/" + task.Name() + "/children")
		if err != nil && !hasChildrenFiles() {
			return childrenByParent(pid)
		}
		for _, word := range strings.Fields(string(b)) {
			if child, err := strconv.Atoi(word); err == nil {
				out = append(out, child)
			}
		}
	}
	return out
}

func hasChildrenFiles() bool {
	self := strconv.Itoa(os.Getpid())
	_, err := os.Stat("/proc/" + self + "/task/" + self + "/children")
	return err == nil
}

func childrenByParent(pid int) []int {
	var out []int
	all, _ := List() // whoever must find all looks again
	for _, p := range all {
		if p.PPID == pid {
			out = append(out, p.PID)
		}
	}
	return out
}

// Descendants is everything below root, parents first, the dead included. A process that is reparented while we look may
// be missed; whoever must find all looks again until there is none.
func Descendants(root int) []Process {
	var out []Process
	seen := map[int]bool{root: true}
	for queue := []int{root}; len(queue) > 0; queue = queue[1:] {
		for _, pid := range Children(queue[0]) {
			p, err := Stat(pid)
			// The pid may be another process's by now: then its parent is none of ours.
			if err != nil || seen[pid] || !seen[p.PPID] {
				continue
			}
			seen[pid] = true
			out = append(out, p)
			queue = append(queue, pid)
		}
	}
	return out
}

// IsDescendant says whether p is below root.
func IsDescendant(p Process, root int) bool {
	for range 1000 { // no tree is that deep; a loop made of reused pids would be endless
		if p.PPID == root {
			return true
		}
		parent, err := Stat(p.PPID)
		if err != nil || p.PPID <= 1 {
			return false
		}
		p = parent
	}
	return false
}

// Signal sends sig to p and never to a later process with its pid: it holds the process first, then looks whether it is
// the one that was meant.
func (p Process) Signal(sig unix.Signal) error {
	fd, err := p.OpenPidfd()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return unix.PidfdSendSignal(fd, sig, nil, 0)
}

// OpenPidfd opens a pidfd for p.
func (p Process) OpenPidfd() (fd int, err error) {
	fd, err = unix.PidfdOpen(p.PID, 0)
	if err != nil {
		return -1, err
	}
	now, err := Stat(p.PID)
	if err == nil && now.StartTime != p.StartTime {
		err = unix.ESRCH
	}
	if err != nil {
		unix.Close(fd)
		return -1, err
	}
	return fd, nil
}

// PIDNamespaceDepth is how many pid namespaces a process is in, that of /proc included.
func PIDNamespaceDepth(pid int) int {
	return len(strings.Fields(statusField(pid, "NSpid")))
}

// HasCapability says whether a process has a capability.
func HasCapability(pid, capability int) bool {
	set, _ := strconv.ParseUint(statusField(pid, "CapEff"), 16, 64) // gone: none
	return set>>capability&1 == 1
}

// statusField is a line of /proc/PID/status, empty for a process that is gone.
func statusField(pid int, name string) string {
	b, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/status")
	_, rest, _ := strings.Cut(string(b), "\n"+name+":")
	line, _, _ := strings.Cut(rest, "\n")
	return strings.TrimSpace(line)
}

// IsAlive says whether pid is still the process that started then.
func IsAlive(pid int, start uint64) bool {
	p, err := Stat(pid)
	return err == nil && p.StartTime == start && !p.IsZombie()
}

// IsReadable says whether a descriptor has something to read: the end of a pidfd's process, or of a channel.
func IsReadable(fd int) bool {
	fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	n, err := unix.Poll(fds, 0)
	return err == nil && n > 0
}
