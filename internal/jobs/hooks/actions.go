package hooks

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cohortd/cohort/internal/sys/safepath"
)

const (
	pollInterval       = 100 * time.Millisecond
	defaultWaitTimeout = time.Minute
	pipeWriteTimeout   = time.Second      // how long a write to a full FIFO may block
	fileTimeout        = 30 * time.Second // for one file operation; a sleeping disk needs about half of this to spin up
	httpTimeout        = 10 * time.Second // for the request of an http or https hook
	maxResponseBytes   = 1 << 20          // how much of the response body is read
)

// ExitError is returned by the exit hook. Its value is the exit code with which the node must shut down.
type ExitError int

// Error implements error.
func (e ExitError) Error() string {
	return fmt.Sprintf("hook requested shutdown with exit code %d", int(e))
}

func checkExitCode(args string) error {
	if args == "" {
		return nil
	}
	if n, err := strconv.Atoi(args); err != nil || n < 0 || n > 255 {
		return errors.New("expected an exit code from 0 to 255, or no argument")
	}
	return nil
}

func exitNode(_ context.Context, _ Runner, s Step) error {
	n, _ := strconv.Atoi(s.Args) // no argument means 0
	return ExitError(n)
}

func raiseAlarm(_ context.Context, runner Runner, s Step) error {
	name, text, _ := strings.Cut(s.Args, " ")
	return runner.Alarm(name, text)
}

func checkURL(args string) error {
	if u, err := url.Parse("http:" + args); err != nil || u.Host == "" {
		return errors.New("expected a URL, such as http://127.0.0.1:8000/ready")
	}
	return nil
}

// httpGet sends a GET request to the step's URL. As with curl -f, a status of 400 or above is a failure.
func httpGet(ctx context.Context, runner Runner, s Step) error {
	timeout := httpTimeout
	if runner.Timeout > 0 {
		timeout = min(timeout, runner.Timeout)
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.Handler+":"+s.Args, nil)
	if err != nil {
		return err
	}

	req.Close = true
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	io.CopyN(io.Discard, resp.Body, maxResponseBytes) // only the status matters
	if resp.StatusCode >= http.StatusBadRequest {
		return errors.New(resp.Status)
	}
	return nil
}

// waitAction returns a handler that polls until cond is true for the step's argument.
func waitAction(cond func(name string) bool) func(context.Context, Runner, Step) error {
	return func(ctx context.Context, runner Runner, s Step) error {
		return runner.poll(ctx, func() bool { return cond(s.Args) })
	}
}

// writeFIFOWhenOpen waits until the FIFO has a reader and then writes the text to it.
func writeFIFOWhenOpen(ctx context.Context, runner Runner, s Step) error {
	name, text, _ := strings.Cut(s.Args, " ")
	var err error
	waited := runner.poll(ctx, func() bool {
		err = writeText(name, text, os.O_WRONLY|syscall.O_NONBLOCK)
		return !errors.Is(err, syscall.ENXIO)
	})
	if waited != nil {
		return waited
	}
	return err
}

// poll calls cond repeatedly until it returns true, the wait timeout expires or ctx is canceled.
func (r Runner) poll(ctx context.Context, cond func() bool) error {
	timeout := defaultWaitTimeout
	if r.WaitTimeout > 0 {
		timeout = r.WaitTimeout
	}

	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for end := time.Now().Add(timeout); !cond(); {
		if !time.Now().Before(end) {
			return fmt.Errorf("timed out after %v", timeout)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func exists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

func isFile(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.Mode().IsRegular()
}

func isDir(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.IsDir()
}

// isMountPoint reports whether a directory is on a different file system than its parent.
func isMountPoint(name string) bool {
	var dir, parent syscall.Stat_t
	if syscall.Stat(name, &dir) != nil || syscall.Stat(filepath.Join(name, ".."), &parent) != nil {
		return false
	}
	return dir.Dev != parent.Dev || dir.Ino == parent.Ino // the root directory is its own parent
}

// waitForSocket waits until a server accepts connections. It fails at once if the path has an untrusted link.
func waitForSocket(ctx context.Context, runner Runner, s Step) error {
	var err error
	waited := runner.poll(ctx, func() bool {
		err = tryConnect(ctx, s.Args)
		return err == nil || errors.Is(err, safepath.ErrUntrustedLink)
	})
	if waited != nil {
		return waited
	}
	return err
}

// tryConnect returns nil if a server is listening on a TCP address or Unix socket path.
func tryConnect(ctx context.Context, addr string) error {
	network := "tcp"
	if _, _, err := net.SplitHostPort(addr); err != nil || strings.Contains(addr, "/") {
		network = "unix"
	}

	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	conn, err := safepath.Dial(ctx, network, addr)
	if err != nil {
		return err
	}
	conn.Close()
	return nil
}

func isInterfaceUp(name string) bool {
	i, err := net.InterfaceByName(name)
	return err == nil && i.Flags&net.FlagUp != 0
}
