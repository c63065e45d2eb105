// Package health decides whether a node's daemons and its machine are healthy.
//
// A [Check] is a probe that is repeated at an interval. A tracker turns the results into a [State] with the check's
// rise, fall and start settings. For each daemon, a daemonRecord combines that state with the count of failed runs.
// These two types only decide; they read no clock and do no I/O. [Monitor] runs the probes, restarts unhealthy daemons
// and answers the legion's queries. Whether bad health moves a lordship is the legion's decision.
package health

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/daemons/vip"
	"github.com/cohortd/cohort/internal/sys/redact"
)

// Check describes a health check of one daemon, or of the machine on behalf of one legion. Create it with NewCheck.
type Check struct {
	Daemon string // name of the daemon that it tests; empty for a check of the machine
	Legion string // for a check of the machine, the legion that depends on it
	Target string // tcp:HOST:PORT, http://..., cmd:COMMAND or link:INTERFACE

	Interval time.Duration // between the starts of two probes; probes never overlap
	Timeout  time.Duration
	Fall     int           // consecutive failures that make it unhealthy
	Rise     int           // consecutive successes that make it healthy
	Start    time.Duration // failures are ignored for this long, or until the first success

	Required bool   // a member may be lord of Legion only while the check is healthy
	Role     bool   // exactly one member should pass, so a failure is no fault; only with Required
	Label    string // identifies a required check in messages, which must not quote Target

	// Inherited is a digest of the release and the environment that the command of a required check has from the node.
	Inherited string

	dir *checkDir // where and as which user a command runs; set by the Monitor
}

// StartTimeout returns the longest time until the check finds a new process healthy or unhealthy, if its result does not flap.
func (c Check) StartTimeout() time.Duration {
	return c.Start + time.Duration(c.Rise+c.Fall)*max(c.Interval, c.Timeout)
}

// Command returns the command line of a check that runs one.
func (c Check) Command() (command string, ok bool) { return strings.CutPrefix(c.Target, commandPrefix) }

// The prefixes of Check.Target.
const (
	tcpPrefix     = "tcp:"
	httpPrefix    = "http://"
	commandPrefix = "cmd:"
	linkPrefix    = "link:" // only from NewLinkCheck
)

// NewLinkCheck returns a check of the machine that fails while a network interface is missing, is down or has no carrier. It
// ignores an interruption of less than two seconds. The interval is short, so that all members notice a failed switch together.
func NewLinkCheck(legion, iface string) Check {
	return Check{Legion: legion, Target: linkPrefix + iface, Interval: 250 * time.Millisecond, Fall: 10, Rise: 6}
}

// NewCheck validates target and returns a check of it with the default settings. Errors do not quote target, which may
// contain a password.
func NewCheck(target string) (Check, error) {
	c := Check{Target: target, Interval: 2 * time.Second, Timeout: 2 * time.Second, Fall: 3, Rise: 2, Start: 30 * time.Second}
	switch {
	case strings.HasPrefix(target, tcpPrefix):
		host, port, err := net.SplitHostPort(target[len(tcpPrefix):])
		if err != nil || host == "" || strings.ContainsAny(host, " \t/") || !isPort(port) {
			return Check{}, errors.New("invalid TCP check: use tcp:HOST:PORT, such as tcp:127.0.0.1:11211")
		}
	case strings.HasPrefix(target, httpPrefix):
		u, err := url.Parse(target)
		if err != nil || u.Hostname() == "" || (u.Port() != "" && !isPort(u.Port())) || strings.ContainsAny(target, " \t") {
			return Check{}, errors.New("invalid HTTP check: use a URL such as http://127.0.0.1:8000/health")
		}
	case strings.HasPrefix(target, commandPrefix):
		if strings.TrimSpace(target[len(commandPrefix):]) == "" {
			return Check{}, errors.New("missing command after cmd")
		}
	default:
		return Check{}, errors.New("a check must be tcp:HOST:PORT, http://HOST:PORT/PATH or cmd:COMMAND")
	}
	return c, nil
}

func isPort(s string) bool {
	n, err := strconv.ParseUint(s, 10, 16)
	return err == nil && n > 0
}

// CommandStopGrace is the time from SIGTERM to SIGKILL for a command that has exceeded its timeout.
const CommandStopGrace = 100 * time.Millisecond

// guardianAllowance is how much longer than its timeout a command's guardian may take before it is killed too. A probe of
// any kind is overdue after that time.
const guardianAllowance = 5 * time.Second

// Prober executes checks.
type Prober struct {
	// RunJob runs a command under a guardian, and returns when all processes of the command have exited.
	RunJob func(context.Context, daemons.Job) daemons.JobResult
}

// Probe executes c once and returns nil if it passes. The text of the error contains neither the command, its output
// nor the URL, so it can be shown to any client.
func (p Prober) Probe(ctx context.Context, c Check) error {
	if iface, ok := strings.CutPrefix(c.Target, linkPrefix); ok {
		return vip.CheckLink(iface)
	}
	if command, ok := c.Command(); ok {
		return p.probeCommand(ctx, command, c)
	}

	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	var err error
	if addr, ok := strings.CutPrefix(c.Target, tcpPrefix); ok {
		err = probeTCP(ctx, addr)
	} else {
		err = probeHTTP(ctx, c.Target)
	}
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return timeoutError(c.Timeout)
	}
	return err
}

func timeoutError(timeout time.Duration) error { return fmt.Errorf("timed out after %v", timeout) }

// commandError is the failure of a command. Its output is only logged.
type commandError struct {
	error
	output []string
}

// probeCommand runs command in the directory of c. It repeats a probe that fails while that directory is renamed or deleted.
func (p Prober) probeCommand(ctx context.Context, command string, c Check) error {
	lookUp := func() (daemons.ProcAttr, error) {
		ctx, cancel := context.WithTimeout(ctx, c.Timeout)
		defer cancel()
		return c.dir.procAttr(ctx)
	}

	attr, err := lookUp()
	if err != nil {
		return timeoutError(c.Timeout)
	}
	failure := p.runCommand(ctx, command, attr, c.Timeout)
	if failure == nil {
		return nil
	}

	if moved, err := lookUp(); err == nil && moved.Dir != attr.Dir {
		return p.runCommand(ctx, command, moved, c.Timeout)
	}
	return failure
}

func (p Prober) runCommand(ctx context.Context, command string, attr daemons.ProcAttr, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout+guardianAllowance)
	defer cancel()
	job := daemons.Job{Name: "health check", Command: command, Timeout: timeout, ProcAttr: attr}
	switch r := p.RunJob(ctx, job); {
	case r.TimedOut: // even if the command handles SIGTERM and exits with code 0
		return commandError{timeoutError(timeout), r.Tail}
	case r.Err != nil:
		return commandError{errors.New("the command did not complete"), []string{r.Err.Error()}}
	case r.Code != 0:
		return commandError{errors.New(r.String()), r.Tail}
	}
	return nil
}

func probeTCP(ctx context.Context, addr string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err == nil {
		conn.Close()
	}
	return err
}

// httpClient uses no proxy, follows no redirect and opens a new connection for each probe.
var httpClient = &http.Client{
	Transport:     &http.Transport{DisableKeepAlives: true},
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

func probeHTTP(ctx context.Context, target string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, target, nil)
	if err != nil {
		return errors.New("invalid URL")
	}

	resp, err := httpClient.Do(req)
	if err != nil {
		if withURL, ok := errors.AsType[*url.Error](err); ok {
			return redact.Error(withURL.Err) // may quote a Location header
		}
		return err
	}
	resp.Body.Close()

	if resp.StatusCode < 200 || resp.StatusCode >= 400 {
		return fmt.Errorf("HTTP status %d", resp.StatusCode)
	}
	return nil
}
