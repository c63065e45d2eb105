package proc

import (
	"strconv"

	"golang.org/x/sys/unix"
)

// KillDescendants sends SIGKILL to all descendants of root. No process can delay it: unlike [Descendants], it does not read
// /proc/PID/stat, which waits for as long as the process is stuck in execve.
//
// It scans until it has twice found no new process, because one scan can miss a process that is forked or reparented meanwhile.
func KillDescendants(root int) {
	const maxScans = 50 // a process that may not be signaled can fork forever
	killed := map[int]bool{}
	for scan, unchanged := 0, 0; scan < maxScans && unchanged < 2; scan++ {
		unchanged++
		pids, inTree := descendantPIDs(root)
		for _, pid := range pids {
			if !killed[pid] {
				unchanged = 0
				killed[pid] = killIfChildOf(pid, inTree)
			}
		}
	}
}

// descendantPIDs returns the descendants of root, with parents before their children, and a set of them and root.
func descendantPIDs(root int) (pids []int, inTree map[int]bool) {
	inTree = map[int]bool{root: true}
	for queue := []int{root}; len(queue) > 0; queue = queue[1:] {
		for _, pid := range Children(queue[0]) {
			if !inTree[pid] && inTree[parentOf(pid)] { // if the PID was reused, the new process has another parent
				inTree[pid] = true
				pids = append(pids, pid)
				queue = append(queue, pid)
			}
		}
	}
	return pids, inTree
}

// killIfChildOf sends SIGKILL to a process if its parent is one of parents, and reports whether it tried.
func killIfChildOf(pid int, parents map[int]bool) bool {
	fd, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)

	if !parents[parentOf(pid)] {
		return false
	}
	unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0) // the process may have exited
	return true
}

// parentOf returns the PID of a process's parent, or 0 if the process has exited.
func parentOf(pid int) int {
	parent, _ := strconv.Atoi(statusField(pid, "PPid"))
	return parent
}
