package proc

import "golang.org/x/sys/unix"

// ChildSessions returns the set of the sessions that contain a child of one of the parents. Like [KillDescendants], it
// reads no file that a process can block.
func ChildSessions(parents []int) map[int]bool {
	sessions := map[int]bool{}
	for _, parent := range parents {
		for _, pid := range Children(parent) {
			if id, err := unix.Getsid(pid); err == nil {
				sessions[id] = true
			}
		}
	}
	return sessions
}

// Ancestors returns the PIDs of the ancestors of a process, which may be a zombie, starting with its parent. It reads no
// file that a process can block.
func Ancestors(pid int) (ancestors []int) {
	const maxDepth = 1000 // reused PIDs could form a cycle
	for pid = parentOf(pid); pid != 0 && len(ancestors) < maxDepth; pid = parentOf(pid) {
		ancestors = append(ancestors, pid)
	}
	return ancestors
}
