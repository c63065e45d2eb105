package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/sys/peercred"
)

// notifyInterval is how often the status is sent to the service manager, unless its watchdog requires a shorter
// interval.
const notifyInterval = 5 * time.Second

// serviceNotifier sends state changes to the service manager that started this process, using the sd_notify(3)
// protocol.
type serviceNotifier struct {
	socket   string        // NOTIFY_SOCKET; empty if there is no service manager
	watchdog time.Duration // the manager kills the process after this long without a ping; 0 if disabled
	env      []string      // names and values to restore for the new binary in an upgrade
}

// newServiceNotifier reads the sd_notify environment variables and unsets them, so that child processes do not inherit
// them.
func newServiceNotifier() serviceNotifier {
	s := serviceNotifier{socket: os.Getenv("NOTIFY_SOCKET")}
	usec, err := strconv.ParseInt(os.Getenv("WATCHDOG_USEC"), 10, 64)
	if pid := os.Getenv("WATCHDOG_PID"); err == nil && usec > 0 && (pid == "" || pid == strconv.Itoa(os.Getpid())) {
		s.watchdog = time.Duration(usec) * time.Microsecond
	}
	for _, name := range []string{"NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"} {
		if value, ok := os.LookupEnv(name); ok {
			s.env = append(s.env, name, value)
			os.Unsetenv(name) // never fails
		}
	}
	return s
}

// restoreEnv sets the sd_notify environment variables again, for the new binary in an upgrade.
func (s serviceNotifier) restoreEnv() {
	for pair := range slices.Chunk(s.env, 2) {
		os.Setenv(pair[0], pair[1]) // the name and value came from the environment
	}
}

// notify sends lines in one datagram. It ignores errors, because the node works without a service manager.
func (s serviceNotifier) notify(lines ...string) {
	if s.socket == "" {
		return
	}
	dialer := net.Dialer{Control: peercred.RefuseDescriptors}
	conn, err := dialer.Dial("unixgram", s.socket)
	if err != nil {
		return
	}
	defer conn.Close()
	conn.SetWriteDeadline(time.Now().Add(time.Second)) // never fails
	conn.Write([]byte(strings.Join(lines, "\n")))      // best effort
}

// notifyReloading announces a reload, which READY=1 completes. It also pings the watchdog, because no pings are sent
// during the upgrade.
func (s serviceNotifier) notifyReloading() {
	var now unix.Timespec
	unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // this clock always exists
	s.notify("RELOADING=1", fmt.Sprintf("MONOTONIC_USEC=%d", now.Nano()/1000), "WATCHDOG=1")
}

// stopMargin is how long the node itself may take to stop, after the programs that it waits for.
const stopMargin = time.Minute

// notifyStopping announces the shutdown, and extends the manager's stop timeout and watchdog to cover programs that take
// longestStop to exit.
func (s serviceNotifier) notifyStopping(longestStop time.Duration) {
	s.notify("STOPPING=1", fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d", (longestStop+stopMargin).Microseconds()))
}

// runWatchdog periodically sends the node's status and a watchdog ping until ctx is done. getStatus must use the admin
// socket as other clients do, so that a node that has stopped responding to them counts as hung.
func (s serviceNotifier) runWatchdog(ctx context.Context, getStatus func(context.Context) (api.Status, error), log *nodeLogs) {
	if s.socket == "" {
		return
	}

	every := notifyInterval
	if s.watchdog > 0 {
		every = min(every, s.watchdog/3)
	}

	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		reqCtx, cancel := context.WithTimeout(ctx, every)
		status, err := getStatus(reqCtx)
		cancel()
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			log.Warn("status self-check failed; skipping the systemd watchdog ping", "err", err)
		default:
			s.notify("WATCHDOG=1", "STATUS="+statusSummary(status))
		}

		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// statusSummary returns a one-line status for the service manager.
func statusSummary(s api.Status) string {
	alive := 0
	for _, m := range s.Members {
		if m.Alive {
			alive++
		}
	}

	parts := []string{fmt.Sprintf("%d of %s up", alive, pluralize(len(s.Members), "node"))}
	for _, l := range s.Legions {
		switch {
		case l.IsLord:
			parts = append(parts, "lord of "+l.Name)
		case l.Stopped:
			parts = append(parts, l.Name+" is stopped")
		case l.Lord == "":
			parts = append(parts, l.Name+" has no lord")
		default:
			parts = append(parts, l.Lord+" is lord of "+l.Name)
		}
	}

	if s.Draining {
		parts = append(parts, "draining")
	}
	return strings.Join(parts, ", ")
}
