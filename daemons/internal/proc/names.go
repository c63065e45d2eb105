package proc

import (
	"fmt"
	"os"
	"strings"
	"unicode"
)

// Names returns a name such as "nginx (pid 12)" for the first live processes. It omits their arguments, which may
// contain secrets.
func Names(all []Process) (names []string) {
	const maxNamed = 10
	printable := func(r rune) rune { // a process chooses its own name
		if unicode.IsPrint(r) {
			return r
		}
		return -1
	}

	for _, p := range all {
		if len(names) == maxNamed {
			return append(names, "and more")
		}
		if name, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", p.PID)); err == nil && !p.IsZombie() {
			names = append(names, fmt.Sprintf("%s (pid %d)", strings.Map(printable, string(name)), p.PID))
		}
	}
	return names
}
