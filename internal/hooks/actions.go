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
)

const (
	pollInterval       = 100 * time.Millisecond
	defaultWaitTimeout = time.Minute
	pipeWriteTimeout   = time.Second      // that a pipe may be, before its reader gets nothing
	fileTimeout        = 30 * time.Second // that a file system may take for one file, before the node goes on without it: disks that sleep take half
	httpTimeout        = 10 * time.Second // of a URL
	maxResponseBytes   = 1 << 20          // bytes that are read of it
)

// Exit is the error of a hook that ends the node: the code that its process is to end with.
type Exit int

// Error implements error.
func (e Exit) Error() string {
	return fmt.Sprintf("the node ends with %d, as this hook wants it", int(e))
}

func checkExitCode(args string) error {
	if args == "" {
		return nil
	}
	if n, err := strconv.Atoi(args); err != nil || n < 0 || n > 255 {
		return errors.New("it wants a CODE from 0 to 255, or nothing")
	}
	return nil
}

func exitNode(_ context.Context, _ Doer, s Step) error {
	n, _ := strconv.Atoi(s.Args) // nothing is 0
	return Exit(n)
}

func raiseAlarm(_ context.Context, d Doer, s Step) error {
	name, text, _ := strings.Cut(s.Args, " ")
	return d.Alarm(name, text)
}

func checkURL(args string) error {
	if u, err := url.Parse("http:" + args); err != nil || u.Host == "" {
		return errors.New("it wants a URL, such as http://127.0.0.1:8000/ready")
	}
	return nil
}

// httpGet asks for a URL. An answer from 400 on is a failure, as it is for curl -f.
func httpGet(ctx context.Context, d Doer, s Step) error {
	timeout := httpTimeout
	if d.Limit > 0 {
		timeout = min(timeout, d.Limit)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.Do+":"+s.Args, nil)
	if err != nil {
		return err
	}
	req.Close = true
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	io.CopyN(io.Discard, resp.Body, maxResponseBytes) //nolint:errcheck // the status is the answer
	if resp.StatusCode >= http.StatusBadRequest {
		return errors.New(resp.Status)
	}
	return nil
}

// waitAction waits until a thing is as it should be.
func waitAction(cond func(name string) bool) func(context.Context, Doer, Step) error {
	return func(ctx context.Context, d Doer, s Step) error {
		return d.poll(ctx, func() bool { return cond(s.Args) })
	}
}

// writeFIFOWhenOpen waits for a reader of the pipe.
func writeFIFOWhenOpen(ctx context.Context, d Doer, s Step) error {
	name, text, _ := strings.Cut(s.Args, " ")
	var err error
	waited := d.poll(ctx, func() bool {
		err = writeText(name, text, os.O_WRONLY|syscall.O_NONBLOCK)
		return !errors.Is(err, syscall.ENXIO)
	})
	if waited != nil {
		return waited
	}
	return err
}

// poll asks again and again, as long as the Doer has patience.
func (d Doer) poll(ctx context.Context, cond func() bool) error {
	timeout := defaultWaitTimeout
	if d.Patience > 0 {
		timeout = d.Patience
	}
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for end := time.Now().Add(timeout); !cond(); {
		if !time.Now().Before(end) {
			return fmt.Errorf("waited %v in vain", timeout)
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

// isMountPoint says whether a directory is on another file system than the one above it.
func isMountPoint(name string) bool {
	var dir, parent syscall.Stat_t
	if syscall.Stat(name, &dir) != nil || syscall.Stat(filepath.Join(name, ".."), &parent) != nil {
		return false
	}
	return dir.Dev != parent.Dev || dir.Ino == parent.Ino // the root is above itself
}

// acceptsConnections says whether somebody takes connections at an address, or at the path of a unix socket.
func acceptsConnections(addr string) bool {
	network := "tcp"
	if _, _, err := net.SplitHostPort(addr); err != nil || strings.Contains(addr, "/") {
		network = "unix"
	}
	conn, err := net.DialTimeout(network, addr, time.Second)
	if err != nil {
		return false
	}
	conn.Close()
	return true
}

func isInterfaceUp(name string) bool {
	i, err := net.InterfaceByName(name)
	return err == nil && i.Flags&net.FlagUp != 0
}
