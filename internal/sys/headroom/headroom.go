// Package headroom keeps a node and its guardians alive when the programs that they start exhaust memory or tasks.
//
// The OOM killer takes the process with the highest sum of its oom_score_adj, here called its score, and its share of the
// available memory in thousandths. A process without CAP_SYS_RESOURCE can raise its score, and can lower it again as far as
// the last value that a privileged process set. Children inherit that bound. The service manager therefore starts the node
// with the guardians' score, the node raises its own, and each guardian returns to the bound. See proc_pid_oom_score_adj(5).
//
// RLIMIT_NPROC counts all tasks of a user, but the kernel compares the count with the limit of the process that forks.
// Programs get a lower limit than the node, so the node can still create threads when they cannot.
package headroom

import (
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	programScore  = 0                  // that of any other service
	nodeScore     = programScore - 900 // a program goes first unless the node has 90 % of the memory
	guardianScore = programScore - 999 // OOMScoreAdjust in packaging/cohort.service; -1000 would disable the OOM killer

	maxReservedTasks = 1024
	ownScoreFile     = "/proc/self/oom_score_adj"
)

// Score returns the score of this process, or 0 if it is unknown.
func Score() int {
	text, _ := os.ReadFile(ownScoreFile)
	score, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	return score
}

// SetScore changes the score of this process, if that is permitted.
func SetScore(score int) {
	if score != Score() {
		_ = os.WriteFile(ownScoreFile, []byte(strconv.Itoa(score)), 0)
	}
}

// RankNode calls dropPrivileges. It then raises the score of this process to that of a node, if it has the guardians' score.
// Any other score is either the operator's choice or the result of a call before an upgrade.
//
// The score changes last, because a change by root would also raise the bound for the guardians. The file is opened first,
// because it belongs to root after a change of user.
func RankNode(dropPrivileges func()) {
	file, err := os.OpenFile(ownScoreFile, os.O_WRONLY, 0)
	dropPrivileges()
	if err != nil {
		return
	}
	defer file.Close()

	if Score() == guardianScore {
		_, _ = file.WriteString(strconv.Itoa(nodeScore)) // raising a score needs no privilege
	}
}

// RankGuardian lowers the score of this process to that of a guardian, if that is permitted.
func RankGuardian() {
	if Score() > guardianScore {
		SetScore(guardianScore)
	}
}

// ProgramScore returns the score for the programs of a node that has the given score.
func ProgramScore(node int) int { return max(node, programScore) }

// RankProgram gives the child pid the score of a program. Processes that the child has already started keep their score, so
// only cohort's own commands may be ranked this way. Other programs need [Start].
func RankProgram(pid int) {
	if isProtected() {
		_ = os.WriteFile("/proc/"+strconv.Itoa(pid)+"/oom_score_adj", []byte(strconv.Itoa(programScore)), 0) // it may have exited
	}
}

func isProtected() bool { return Score() < programScore }

// ReserveTasks lowers the soft RLIMIT_NPROC of this process, which is about to execute a program. Call it as late as
// possible: the Go runtime crashes if it cannot create a thread.
func ReserveTasks() {
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NPROC, &limit) != nil || limit.Cur == unix.RLIM_INFINITY {
		return
	}

	limit.Cur -= min(limit.Cur/4, maxReservedTasks)
	_ = unix.Setrlimit(unix.RLIMIT_NPROC, &limit) // lowering a limit needs no privilege
}
