package main

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/sys/peercred"
)

// serviceDataDir is the data directory that packaging/cohort.service uses.
const serviceDataDir = "/var/lib/cohort"

// dial returns a client for the node that --data or $COHORT_DATA names, or else for the one that discover finds.
func (c *cli) dial() (*api.Client, error) {
	if dir := cmp.Or(c.data, os.Getenv("COHORT_DATA")); dir != "" {
		return api.NewClient(dir), nil
	}

	dir, err := c.discover()
	if err != nil {
		return nil, err
	}
	return c.discoveredClient(dir), nil
}

// discoveredClient returns a client for a data directory that the user did not name. It verifies every connection, because
// another user may replace the socket after discovery.
func (c *cli) discoveredClient(dir string) *api.Client {
	return api.NewVerifyingClient(dir, func(conn *net.UnixConn) error {
		peer, err := peercred.Get(conn)
		if err != nil {
			return err
		}
		return c.checkNodeUser(peer.Uid)
	})
}

// checkNodeUser returns an error unless uid is the caller, root, or the owner of the service's data directory. Any other
// user could run a separate cluster, which would grant a lock that is already held.
func (c *cli) checkNodeUser(uid uint32) error {
	if uid == 0 || int(uid) == os.Geteuid() {
		return nil
	}
	if service, err := os.Stat(c.fallbackDir); err == nil && fileOwner(service) == uid {
		return nil
	}
	return fmt.Errorf("it belongs to another user (uid %d); to use it, name it with --data", uid)
}

// discover returns the only data directory of a trusted node under ./cohort-data, or else that of the service. It returns a
// usageError if the choice is ambiguous, and an *api.Error if there is no node.
func (c *cli) discover() (string, error) {
	paths, _ := filepath.Glob(filepath.Join("cohort-data", "*", api.SocketName)) // the pattern is valid
	var dirs []string
	var localListens bool
	for _, path := range paths {
		dir := filepath.Dir(path)
		uid, listens, err := probeSocket(dir)
		if err == nil {
			err = c.checkNodeUser(uid)
		}
		if err != nil {
			c.warnOnce(fmt.Sprintf("ignoring the node in %q: %v", dir, err))
			continue
		}
		dirs = append(dirs, dir)
		localListens = localListens || listens
	}

	_, serviceListens, err := probeSocket(c.fallbackDir)
	serviceExists := err == nil || errors.Is(err, os.ErrPermission) // the client reports a permission error with advice
	switch {
	case serviceListens && localListens:
		dirs = append(dirs, c.fallbackDir)
	case serviceListens, serviceExists && len(dirs) == 0:
		return c.fallbackDir, nil
	}

	switch len(dirs) {
	case 0:
		return "", api.Errorf(api.Unreachable, "no running node found at cohort-data/*/%s or in %s: start it, or specify its data directory with --data DIR",
			api.SocketName, c.fallbackDir)
	case 1:
		return dirs[0], nil
	}
	return "", usageError{fmt.Errorf("found several data directories: choose one with --data: %s", strings.Join(dirs, ", "))}
}

// probeSocket returns the user of the process that listens on the admin socket in dir. If the socket accepts no connection,
// it returns the owner of the file.
func probeSocket(dir string) (uid uint32, listens bool, err error) {
	// The path through /proc fits sockaddr_un however long dir is.
	fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, false, err
	}
	defer unix.Close(fd)
	path := fmt.Sprintf("/proc/self/fd/%d/%s", fd, api.SocketName)

	file, err := os.Lstat(path)
	if err != nil {
		return 0, false, err
	}
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Net: "unix", Name: path})
	if err != nil {
		backlogFull := errors.Is(err, syscall.EAGAIN)
		return fileOwner(file), backlogFull, nil
	}
	defer conn.Close()

	peer, err := peercred.Get(conn)
	return peer.Uid, true, err
}

func fileOwner(file os.FileInfo) uint32 { return file.Sys().(*syscall.Stat_t).Uid }

// warnOnce prints a warning unless it was printed before. Commands that watch a node repeat the discovery.
func (c *cli) warnOnce(text string) {
	if slices.Contains(c.warned, text) {
		return
	}
	c.warned = append(c.warned, text)
	fmt.Fprintln(os.Stderr, "cohort: warning:", text)
}
