package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/sys/atomicfile"
	"github.com/cohortd/cohort/internal/sys/safepath"
)

// fifoCommands maps the supported commands of uWSGI's master FIFO (core/fifo.c) to the equivalent signals.
var fifoCommands = map[byte]syscall.Signal{
	'r': syscall.SIGHUP, 'R': syscall.SIGHUP, 'c': syscall.SIGHUP, 'w': syscall.SIGHUP, 'W': syscall.SIGHUP,
	's': syscall.SIGUSR1,
	'l': syscall.SIGUSR2, 'L': syscall.SIGUSR2,
	'p': syscall.SIGTSTP,
	'q': syscall.SIGTERM,
}

// masterFIFO implements uWSGI's master-fifo option: a named pipe that accepts one-letter commands equivalent to
// signals. If several paths are configured, one is read at a time and a digit switches to another.
type masterFIFO struct {
	paths []string
	log   *nodeLogs
	file  *os.File // the FIFO being read
	slot  int
}

// openFIFO opens the first of the FIFOs, if there are any. After an upgrade, a failure is only logged, so that it does
// not stop a running node.
func openFIFO(paths []string, resumed bool, log *nodeLogs) (*masterFIFO, error) {
	f := &masterFIFO{log: log}
	if len(paths) == 0 {
		return f, nil
	}

	for _, path := range paths {
		path, err := filepath.Abs(path)
		if err != nil {
			return f, err
		}
		if !resumed {
			if err := claimFIFOPath(path); err != nil {
				return &masterFIFO{log: log}, fmt.Errorf("master-fifo: %w", err)
			}
		}
		f.paths = append(f.paths, path)
	}

	switch err := f.open(0); {
	case err == nil:
	case resumed || atomicfile.IsFull(err):
		log.Error("failed to open master FIFO; FIFO commands are disabled", "err", err)
	default:
		return &masterFIFO{log: log}, err // without the paths, so that remove leaves a refused FIFO in place
	}
	return f, nil
}

// claimFIFOPath prepares path for use as a FIFO. It removes the regular file that a shell creates when a command is
// written while no node is running. It fails if the path is a FIFO with a reader, which must be another node.
func claimFIFOPath(path string) error {
	info, err := os.Lstat(path)
	switch {
	case err != nil: // nothing exists at path
	case info.Mode().Type() == fs.ModeNamedPipe:
		if fd, err := unix.Open(path, unix.O_WRONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0); err == nil {
			unix.Close(fd)
			return fmt.Errorf("another process is reading %s; is a node already running?", path)
		}
	case info.Mode().IsRegular() && info.Size() > 0 && info.Size() < 100:
		text, err := os.ReadFile(path)
		if err == nil && strings.Trim(string(text), "rRcCwWsSlLpqQ \r\n") == "" {
			return safepath.Remove(path)
		}
	}
	return nil
}

// open switches to the FIFO with the given index, creating it if necessary. An existing file of another type is an
// error and is left unchanged.
func (f *masterFIFO) open(slot int) error {
	path := f.paths[slot]
	err := safepath.WithEntry(path, func(pinned string) error { return unix.Mkfifo(pinned, 0o600) })
	if err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("master-fifo: create %s: %w", path, err)
	}

	// Open for writing as well, so that reads do not return EOF when the last writer closes.
	file, err := safepath.OpenFile(path, os.O_RDWR|unix.O_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("master-fifo: %w", err)
	}

	if err := checkFIFO(file); err != nil {
		file.Close()
		return fmt.Errorf("master-fifo: %s %w", path, err)
	}
	if f.file != nil {
		f.file.Close()
	}

	f.file = file
	f.slot = slot
	return nil
}

// checkFIFO returns an error unless file is a FIFO that this user or root owns, and that not everyone may write.
// Other users could otherwise control the node.
func checkFIFO(file *os.File) error {
	info, err := file.Stat()
	if err != nil {
		return err
	}
	owner, ok := info.Sys().(*syscall.Stat_t)
	switch {
	case info.Mode().Type() != fs.ModeNamedPipe:
		return errors.New("is not a FIFO")
	case !ok || (owner.Uid != 0 && int(owner.Uid) != os.Getuid()):
		return errors.New("belongs to another user, who could control the node")
	case info.Mode().Perm()&0o002 != 0:
		return errors.New("is writable by every user, who could control the node; run `chmod o-w` on it, or remove it")
	}
	return nil
}

// readCommands reads and dispatches commands until ctx is done.
func (f *masterFIFO) readCommands(ctx context.Context, to signalQueue) {
	if f.file == nil {
		return
	}

	letter := make([]byte, 1)
	for {
		file := f.file
		stop := context.AfterFunc(ctx, func() { file.SetReadDeadline(time.Unix(1, 0)) }) // FIFOs support deadlines
		_, err := file.Read(letter)
		stop()
		if err != nil {
			if ctx.Err() == nil {
				f.log.Error("failed to read master FIFO; FIFO commands are disabled", "err", err)
			}
			return
		}
		f.dispatch(ctx, letter[0], to)
	}
}

func (f *masterFIFO) dispatch(ctx context.Context, letter byte, to signalQueue) {
	s, known := fifoCommands[letter]
	switch {
	case strings.IndexByte(" \r\n", letter) >= 0: // such as the newline from echo
	case letter >= '0' && letter <= '9':
		slot := int(letter - '0')
		err := fmt.Errorf("only %d FIFOs are configured", len(f.paths))
		if slot < len(f.paths) {
			err = f.open(slot)
		}
		if err != nil {
			f.log.Warn("failed to switch master FIFO", "slot", slot, "err", err)
		}
	case letter == 'Q': // exit immediately, like a second SIGTERM
		restoreDefaultAction(syscall.SIGTERM)
		syscall.Kill(os.Getpid(), syscall.SIGTERM) // signaling this process cannot fail
		os.Exit(128 + int(syscall.SIGTERM))        // PID 1 of a container ignores signals with the default action
	case s == syscall.SIGTERM:
		syscall.Kill(os.Getpid(), syscall.SIGTERM) // signaling this process cannot fail
	case !known:
		f.log.Warn("ignoring unknown master FIFO command", "command", string(rune(letter)))
	default:
		select {
		case to <- s:
		case <-ctx.Done():
		}
	}
}

// remove deletes the configured FIFOs, whether or not this process created them. It keeps one that a group may write,
// because the next start would create it again without that right.
func (f *masterFIFO) remove() {
	for _, path := range f.paths {
		info, err := os.Lstat(path)
		if err == nil && info.Mode().Type() == fs.ModeNamedPipe && info.Mode().Perm()&0o020 == 0 {
			safepath.Remove(path) // without permission, the FIFO stays and the next start reuses it
		}
	}
}
