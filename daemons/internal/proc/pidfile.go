package proc

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// ErrNotPidfile means that a path is not a regular file that contains a valid PID.
var ErrNotPidfile = errors.New("daemons: not a pidfile")

// ReadPidfile returns the PID in a pidfile, which is always greater than 1. The file is untrusted: ReadPidfile follows
// no symlink, reads only regular files (a FIFO would block), and reads at most 64 bytes.
func ReadPidfile(path string) (pid int, err error) {
	f, err := openPidfile(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()

	b, err := io.ReadAll(io.LimitReader(f, 64))
	if err != nil {
		return 0, err
	}

	words := strings.Fields(string(b))
	if len(words) == 0 {
		return 0, ErrNotPidfile
	}

	pid, err = strconv.Atoi(words[0])
	if err != nil || pid <= 1 {
		return 0, ErrNotPidfile
	}
	return pid, nil
}

func openPidfile(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		f.Close()
		return nil, ErrNotPidfile
	}
	return f, nil
}

// RemovePidfile removes a stale pidfile, so that the program does not confuse it with a running copy of itself. It fails
// if the path is not a regular file, was replaced meanwhile, or names a process other than pid.
func RemovePidfile(path string, pid int) error {
	f, err := openPidfile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("remove pidfile: %w", err)
	}
	defer f.Close()

	opened, err := f.Stat()
	if err != nil {
		return fmt.Errorf("remove pidfile: %w", err)
	}

	current, err := os.Lstat(path)
	if err != nil {
		return fmt.Errorf("remove pidfile: %w", err)
	}

	if now, err := ReadPidfile(path); !os.SameFile(opened, current) || (err == nil && now != pid) {
		return fmt.Errorf("remove pidfile: %w", ErrNotPidfile)
	}
	return os.Remove(path)
}
