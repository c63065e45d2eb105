package proc

import (
	"bytes"
	"errors"
	"hash/crc32"
	"os"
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
	if l.Cur = RlimitTag(token, "/"+tag); l.Cur <= l.Max {
		unix.Setrlimit(unix.RLIMIT_RTTIME, &l) //nolint:errcheck // cannot fail with these values
	}
}

// HasTag reports whether p was started by the guardian with this token, for the daemon, hook or job that tag
// identifies. An empty tag matches all of them.
func (p Process) HasTag(token, tag string) bool {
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
	ours := err == nil && (got == want || tag == "" && got>>rlimitTagBits == want>>rlimitTagBits)
	return ours && !errors.Is(p.Signal(0), unix.EPERM) // skip what cannot be killed (started by sudo), or the caller would wait forever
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
