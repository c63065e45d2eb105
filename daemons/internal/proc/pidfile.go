package proc

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/sys/capability"
	"github.com/cohortd/cohort/internal/sys/safepath"
)

// ErrNotPidfile means that a path is not a regular file that contains a valid PID.
var ErrNotPidfile = errors.New("daemons: not a pidfile")

// ReadPidfile returns the PID in a pidfile, which is always greater than 1. The file is untrusted: ReadPidfile follows
// no symlink, reads only regular files (a FIFO would block), and reads at most 64 bytes. If this process may not read the
// file, it does so as user, the user of the daemon, which may be nil.
func ReadPidfile(path string, user *syscall.Credential) (pid int, err error) {
	pid, _, err = readPidfileAs(path, user)
	return pid, err
}

// readPidfileAs is like ReadPidfile. It also describes the file if that is a regular one.
func readPidfileAs(path string, user *syscall.Credential) (pid int, file os.FileInfo, err error) {
	read := func() (err error) {
		pid, file, err = readPidfile(path)
		return err
	}

	err = read()
	if errors.Is(err, os.ErrPermission) {
		err = capability.AsUser(user, read)
	}
	return pid, file, err
}

func readPidfile(path string) (pid int, file os.FileInfo, err error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return 0, nil, err
	}
	defer f.Close()

	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return 0, nil, ErrNotPidfile
	}

	b, err := io.ReadAll(io.LimitReader(f, 64))
	if err != nil {
		return 0, nil, err
	}

	file, err = f.Stat() // after the read, so a file that is being rewritten is never judged too old
	if err != nil {
		return 0, nil, err
	}

	words := strings.Fields(string(b))
	if len(words) == 0 {
		return 0, file, ErrNotPidfile
	}

	pid, err = strconv.Atoi(words[0])
	if err != nil || pid <= 1 {
		return 0, file, ErrNotPidfile
	}
	return pid, file, nil
}

// RemovePidfile removes a stale pidfile, so that the program does not confuse it with a running copy of itself. It fails
// if the path is not a regular file, or names a process other than pid.
//
// It removes the file as user, who may be nil, because that user controls the directory and any links that lead to it.
func RemovePidfile(path string, pid int, user *syscall.Credential) error {
	current, file, err := readPidfileAs(path, user)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil
	case file == nil:
		return fmt.Errorf("remove pidfile: %w", err)
	case err == nil && current != pid:
		return fmt.Errorf("remove pidfile: %w", ErrNotPidfile)
	}

	err = capability.AsUser(user, func() error { return os.Remove(path) })
	if user == nil || !errors.Is(err, os.ErrPermission) {
		return err
	}

	// The file may be from a time when the daemon had the node's user.
	dir, dirErr := safepath.OpenDir(filepath.Dir(path))
	if dirErr != nil {
		return err
	}
	defer dir.Close()

	if unix.Unlinkat(int(dir.Fd()), filepath.Base(path), 0) != nil {
		return err
	}
	return nil
}
