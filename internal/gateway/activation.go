package gateway

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	activatedPrefix     = "fd:" // marks an address that a service manager has bound
	listenFDsStart      = 3     // SD_LISTEN_FDS_START in sd_listen_fds(3)
	maxActivatedSockets = 1000
)

// isActivated reports whether the address names a socket inherited through systemd socket activation.
func (l ListenerConfig) isActivated() bool { return strings.HasPrefix(l.Addr, activatedPrefix) }

// ActivatedSockets returns the sockets passed to this process through systemd socket activation, keyed by address
// ("fd:NAME"). It clears the LISTEN_* environment variables, so that neither child processes nor a re-executed binary
// see them.
func ActivatedSockets() map[string]*os.File {
	pid := os.Getenv("LISTEN_PID")
	count := os.Getenv("LISTEN_FDS")
	names := os.Getenv("LISTEN_FDNAMES")
	for _, name := range []string{"LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES"} {
		os.Unsetenv(name) // cannot fail
	}

	if pid != strconv.Itoa(os.Getpid()) {
		return nil
	}

	sockets := map[string]*os.File{}
	for i, addr := range activatedAddrs(count, names) {
		unix.CloseOnExec(listenFDsStart + i)
		sockets[addr] = os.NewFile(uintptr(listenFDsStart+i), addr)
	}
	return sockets
}

// activatedAddrs returns the address of each activated socket in file descriptor order. A socket unit gives all of its
// sockets the same name, so the second one becomes NAME.2, and so on.
func activatedAddrs(count, names string) []string {
	n, err := strconv.Atoi(count)
	if err != nil || n < 1 || n > maxActivatedSockets {
		return nil
	}

	all := make([]string, n)
	seen := map[string]int{}
	given := strings.Split(names, ":")
	for i := range all {
		name := "unknown" // the default in sd_listen_fds_with_names(3)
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
