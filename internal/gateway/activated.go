package gateway

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	activatedPrefix = "fd:" // of addresses that a service manager has bound
	firstActivated  = 3     // sd_listen_fds(3)
	mostActivated   = 1000
)

// isActivated says that the address is a socket that a service manager hands over.
func (l Listen) isActivated() bool { return strings.HasPrefix(l.Addr, activatedPrefix) }

// Activated takes the sockets that a service manager has bound for this process, by the addresses that name them. No
// program that this process starts, or becomes, finds them in its environment.
func Activated() map[string]*os.File {
	pid, count, names := os.Getenv("LISTEN_PID"), os.Getenv("LISTEN_FDS"), os.Getenv("LISTEN_FDNAMES")
	for _, name := range []string{"LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES"} {
		os.Unsetenv(name) //nolint:errcheck // never fails
	}
	if pid != strconv.Itoa(os.Getpid()) {
		return nil
	}
	sockets := map[string]*os.File{}
	for i, addr := range activatedAddrs(count, names) {
		unix.CloseOnExec(firstActivated + i)
		sockets[addr] = os.NewFile(uintptr(firstActivated+i), addr)
	}
	return sockets
}

// activatedAddrs names the sockets in their order. A socket unit with more than one gives all of them one name: the second
// is NAME.2 here.
func activatedAddrs(count, names string) []string {
	n, err := strconv.Atoi(count)
	if err != nil || n < 1 || n > mostActivated {
		return nil
	}
	all, seen := make([]string, n), map[string]int{}
	given := strings.Split(names, ":")
	for i := range all {
		name := "unknown" // as sd_listen_fds_with_names(3) has it
		if i < len(given) && given[i] != "" {
			name = given[i]
		}
		seen[name]++
		if seen[name] > 1 {
			name = fmt.Sprintf("%s.%d", name, seen[name])
		}
		all[i] = activatedPrefix + name
	}
	return all
}
