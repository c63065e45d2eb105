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

// What a guardian starts carries two marks, which are inherited. The first is a variable with the guardian's token and behind it
// which daemon, hook or job it is. But programs write their title over their environment, and without CAP_SYS_PTRACE nobody sees
// that of another user. So there is a brand, too: a limit that everybody may read, and that nobody ever reaches.

// rlimitTagBits is how many bits of a brand say which daemon, hook or job it is.
const rlimitTagBits = 30

// rlimitTag is how many microseconds a process of realtime scheduling may run without a pause: some 150,000 years.
func RlimitTag(token, tag string) uint64 {
	sum := func(s string) uint64 { return uint64(crc32.ChecksumIEEE([]byte(s))) }
	return 1<<62 | sum(token)<<rlimitTagBits | sum(tag)>>(32-rlimitTagBits)
}

// SetRlimitTag gives this process the brand that belongs to its first mark, unless it may only take less time than that.
func SetRlimitTag(env []string) {
	token, tag, found := strings.Cut(LookupEnv(env, EnvTag), "/")
	var l unix.Rlimit
	if !found || unix.Getrlimit(unix.RLIMIT_RTTIME, &l) != nil || l.Cur < 1<<62 { // somebody wants it to hold
		return
	}
	if l.Cur = RlimitTag(token, "/"+tag); l.Cur <= l.Max {
		unix.Setrlimit(unix.RLIMIT_RTTIME, &l) //nolint:errcheck // cannot fail with these values
	}
}

// HasTag says whether p was started by the guardian with this token, as what this mark says; empty is anything.
func (p Process) HasTag(token, tag string) bool {
	dir := "/proc/" + strconv.Itoa(p.PID)
	b, _ := os.ReadFile(dir + "/environ") // hidden: the brand tells
	b = append([]byte{0}, b...)
	if name := "\x00" + EnvTag + "="; bytes.Contains(b, []byte(name)) {
		if tag != "" {
			tag += "\x00"
		}
		return bytes.Contains(b, []byte(name+token+tag))
	}
	b, _ = os.ReadFile(dir + "/limits") // gone: it has none
	_, rest, _ := strings.Cut(string(b), "\nMax realtime timeout ")
	soft, _, _ := strings.Cut(strings.TrimSpace(rest), " ")
	got, err := strconv.ParseUint(soft, 10, 64)
	want := RlimitTag(token, tag)
	ours := err == nil && (got == want || tag == "" && got>>rlimitTagBits == want>>rlimitTagBits)
	return ours && !errors.Is(p.Signal(0), unix.EPERM) // what sudo has started nobody here can end: to wait for it would not end either
}

// Variables that programs find in their environment. The mark tells Sweep whose child a process is.
const (
	EnvTag = "COHORT_GUARDIAN"
)

func LookupEnv(env []string, name string) string {
	for _, v := range env {
		if rest, ok := strings.CutPrefix(v, name+"="); ok {
			return rest
		}
	}
	return ""
}
