package proc

import (
	"bytes"
	"errors"
	"hash/crc32"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Every process that a guardian starts carries two inherited tags. The environment tag holds the guardian's token,
// followed by a suffix that identifies the daemon, hook or job. It is not always readable: programs overwrite their
// environment to set a process title, and reading another user's requires CAP_SYS_PTRACE. The rlimit tag therefore
// encodes the same information in a resource limit that is world-readable and too large ever to be reached.

// rlimitTagBits is the number of low bits of an rlimit tag that identify the daemon, hook or job.
const rlimitTagBits = 30

// RlimitTag returns the RLIMIT_RTTIME value that encodes token and tag. That limit is the CPU time, in microseconds,
// that a real-time process may use without blocking; the value is about 150,000 years.
func RlimitTag(token, tag string) uint64 {
	sum := func(s string) uint64 { return uint64(crc32.ChecksumIEEE([]byte(s))) }
	return 1<<62 | sum(token)<<rlimitTagBits | sum(tag)>>(32-rlimitTagBits)
}

// SetRlimitTag gives this process the rlimit tag that corresponds to the environment tag in env. It does nothing if a
// real RLIMIT_RTTIME limit is in force.
func SetRlimitTag(env []string) {
	token, tag, found := strings.Cut(LookupEnv(env, EnvTag), "/")
	var l unix.Rlimit
	if !found || unix.Getrlimit(unix.RLIMIT_RTTIME, &l) != nil || l.Cur < 1<<62 { // keep a limit that the operator set
		return
	}
	l.Cur = RlimitTag(token, "/"+tag)
	if l.Cur <= l.Max {
		unix.Setrlimit(unix.RLIMIT_RTTIME, &l) // cannot fail with these values
	}
}

// HasTag reports whether p was started by the guardian with this token, for the daemon, hook or job that tag
// identifies. An empty tag matches all of them. Any user can copy an rlimit tag, so it counts only if the real user of p
// is in users; nil stands for all users. See [ReachableUsers].
func (p Process) HasTag(token, tag string, users []uint32) bool {
	dir := "/proc/" + strconv.Itoa(p.PID)
	b, _ := os.ReadFile(dir + "/environ") // if unreadable, fall back to the rlimit tag
	b = append([]byte{0}, b...)
	if name := "\x00" + EnvTag + "="; bytes.Contains(b, []byte(name)) {
		if tag != "" {
			tag += "\x00"
		}
		return bytes.Contains(b, []byte(name+token+tag))
	}

	b, _ = os.ReadFile(dir + "/limits") // an exited process has no tag
	_, rest, _ := strings.Cut(string(b), "\nMax realtime timeout ")
	soft, _, _ := strings.Cut(strings.TrimSpace(rest), " ")
	got, err := strconv.ParseUint(soft, 10, 64)
	want := RlimitTag(token, tag)
	ours := err == nil && (got == want || (tag == "" && got>>rlimitTagBits == want>>rlimitTagBits))
	if ours && users != nil {
		uids := userIDs(p.PID)
		ours = len(uids) == 0 || slices.Contains(users, uids[0]) // if in doubt, the process is ours
	}
	return ours && !errors.Is(p.Signal(0), unix.EPERM) // skip what cannot be killed (started by sudo), or the caller would wait forever
}

// ReachableUsers returns the users that the programs of a guardian can become, given those that it starts them as in
// addition to its own. It returns nil if they can become any user: root can, and so can everyone else through su or
// sudo, unless no_new_privs is set. Programs inherit that flag from the guardian, but none of its capabilities.
//
// Any user can set the rlimit tag, so the sweep ignores it on the other users. A timeout for the sweep, or accepting only the
// configured users, could leave a daemon running, such as one that uses su.
func ReachableUsers(guardian int, configured []uint32) []uint32 {
	own := userIDs(guardian)
	users := slices.Concat(own, configured)
	if len(own) == 0 || slices.Contains(users, 0) || statusField(guardian, "NoNewPrivs") != "1" {
		return nil
	}
	slices.Sort(users)
	return slices.Compact(users)
}

// userIDs returns the real, effective, saved and file system user IDs of a process, or nil if they cannot be read.
func userIDs(pid int) []uint32 { return statusIDs(pid, "Uid") }

// statusIDs returns the numbers in a field of /proc/PID/status, or nil if they cannot be read.
func statusIDs(pid int, name string) []uint32 {
	var ids []uint32
	for field := range strings.FieldsSeq(statusField(pid, name)) {
		id, err := strconv.ParseUint(field, 10, 32)
		if err != nil {
			return nil
		}
		ids = append(ids, uint32(id))
	}
	return ids
}

// EnvTag is the environment variable that holds the environment tag.
const EnvTag = "COHORT_GUARDIAN"

// LookupEnv returns the value of name in a list of NAME=value entries, or "" if it is absent.
func LookupEnv(env []string, name string) string {
	for _, v := range env {
		if rest, ok := strings.CutPrefix(v, name+"="); ok {
			return rest
		}
	}
	return ""
}
