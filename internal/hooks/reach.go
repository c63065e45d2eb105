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
	lookEvery  = 100 * time.Millisecond
	patience   = time.Minute
	fullFor    = time.Second      // that a pipe may be, before its reader gets nothing
	fileFor    = 30 * time.Second // that a file system may take for one file, before the node goes on without it: disks that sleep take half
	answerTime = 10 * time.Second // of a URL
	longAnswer = 1 << 20          // bytes that are read of it
)

// Exit is the error of a hook that ends the node: the code that its process is to end with.
type Exit int

// Error implements error.
func (e Exit) Error() string {
	return fmt.Sprintf("the node ends with %d, as this hook wants it", int(e))
}

func code(args string) error {
	if args == "" {
		return nil
	}
	if n, err := strconv.Atoi(args); err != nil || n < 0 || n > 255 {
		return errors.New("it wants a CODE from 0 to 255, or nothing")
	}
	return nil
}

func exit(_ context.Context, _ Doer, s Step) error {
	n, _ := strconv.Atoi(s.Args) // nothing is 0
	return Exit(n)
}

func raise(_ context.Context, d Doer, s Step) error {
	name, text, _ := strings.Cut(s.Args, " ")
	return d.Alarm(name, text)
}

func address(args string) error {
	if u, err := url.Parse("http:" + args); err != nil || u.Host == "" {
		return errors.New("it wants a URL, such as http://127.0.0.1:8000/ready")
	}
	return nil
}

// ask asks for a URL. An answer from 400 on is a failure, as it is for curl -f.
func ask(ctx context.Context, d Doer, s Step) error {
	limit := answerTime
	if d.Limit > 0 {
		limit = min(limit, d.Limit)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, s.Do+":"+s.Args, nil)
	if err != nil {
		return err
	}
	r.Close = true
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	io.CopyN(io.Discard, answer.Body, longAnswer) //nolint:errcheck // the status is the answer
	if answer.StatusCode >= http.StatusBadRequest {
		return errors.New(answer.Status)
	}
	return nil
}

// await waits until a thing is as it should be.
func await(is func(name string) bool) func(context.Context, Doer, Step) error {
	return func(ctx context.Context, d Doer, s Step) error {
		return d.until(ctx, func() bool { return is(s.Args) })
	}
}

// toReader waits for a reader of the pipe.
func toReader(ctx context.Context, d Doer, s Step) error {
	name, text, _ := strings.Cut(s.Args, " ")
	var err error
	waited := d.until(ctx, func() bool {
		err = put(name, text, os.O_WRONLY|syscall.O_NONBLOCK)
		return !errors.Is(err, syscall.ENXIO)
	})
	if waited != nil {
		return waited
	}
	return err
}

// until asks again and again, as long as the Doer has patience.
func (d Doer) until(ctx context.Context, good func() bool) error {
	limit := patience
	if d.Patience > 0 {
		limit = d.Patience
	}
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for end := time.Now().Add(limit); !good(); {
		if !time.Now().Before(end) {
			return fmt.Errorf("waited %v in vain", limit)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func isThere(name string) bool {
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

// isMounted says whether a directory is on another file system than the one above it.
func isMounted(name string) bool {
	var here, above syscall.Stat_t
	if syscall.Stat(name, &here) != nil || syscall.Stat(filepath.Join(name, ".."), &above) != nil {
		return false
	}
	return here.Dev != above.Dev || here.Ino == above.Ino // the root is above itself
}

// isServed says whether somebody takes connections at an address, or at the path of a unix socket.
func isServed(addr string) bool {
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

func isUp(name string) bool {
	i, err := net.InterfaceByName(name)
	return err == nil && i.Flags&net.FlagUp != 0
}
