package alarm

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/telemetry/alarm/report"
)

// FDSource raises an alarm whenever an inherited file descriptor, such as an eventfd or a pipe, has data to read (the
// alarm-fd option).
type FDSource struct {
	Alarm string
	FD    int
	Bytes int // bytes to read per alarm; an eventfd needs 8
	Text  string
	Where string // file:line of the option, for error messages
}

// Check returns an error unless the descriptor is open and was inherited. It tells inherited descriptors from the
// process's own by the absence of FD_CLOEXEC, so it must be called before SetCloseOnExec.
func (f FDSource) Check() error {
	flags, err := unix.FcntlInt(uintptr(f.FD), unix.F_GETFD, 0)
	if err != nil || flags&unix.FD_CLOEXEC != 0 {
		return fmt.Errorf("%s: file descriptor %d is not open: the process that starts the node must pass it", f.Where, f.FD)
	}
	return nil
}

// SetCloseOnExec prevents the node's child processes from inheriting the descriptor.
func (f FDSource) SetCloseOnExec() { unix.CloseOnExec(f.FD) }

// errWriterClosed reports EOF on an alarm's file descriptor.
var errWriterClosed = errors.New("the write end of the descriptor was closed")

// WatchFD raises f's alarm after each read from the descriptor. It returns nil when ctx is done, and an error on EOF or
// a read error. It does not close the descriptor.
func (mgr *Manager) WatchFD(ctx context.Context, f FDSource) error {
	cancelRead, cancelWrite, err := os.Pipe()
	if err != nil {
		return err
	}
	defer cancelRead.Close()
	defer context.AfterFunc(ctx, func() { cancelWrite.Close() })()

	cancelFD := int(cancelRead.Fd())
	buf := make([]byte, f.Bytes)
	for {
		fds := []unix.PollFd{{Fd: int32(f.FD), Events: unix.POLLIN}, {Fd: int32(cancelFD), Events: unix.POLLIN}}
		if _, err := unix.Poll(fds, -1); err != nil && !errors.Is(err, unix.EINTR) {
			return err
		}

		if ctx.Err() != nil {
			return nil
		}
		if fds[0].Revents == 0 {
			continue
		}

		switch n, err := readNonblocking(f.FD, buf); {
		case errors.Is(err, unix.EAGAIN), errors.Is(err, unix.EINTR): // another reader consumed the data first
		case err != nil:
			return err
		case n == 0:
			return errWriterClosed
		default:
			if err := mgr.Raise(f.Alarm, report.Event{Kind: "fd", Text: f.Text}); err != nil {
				return err
			}
		}
	}
}

// readNonblocking reads from fd without blocking if another reader has consumed the data. It cannot set O_NONBLOCK,
// because other processes share the open file description. It uses RWF_NOWAIT, which pipes support since Linux 6.4, and
// otherwise falls back to readReopened.
func readNonblocking(fd int, buf []byte) (int, error) {
	n, err := unix.Preadv2(fd, [][]byte{buf}, -1, unix.RWF_NOWAIT)
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.ENOSYS) {
		return readReopened(fd, buf)
	}
	return n, err
}

// readReopened reads from a pipe through a new open file description, which can have its own O_NONBLOCK flag.
func readReopened(fd int, buf []byte) (int, error) {
	own, err := unix.Open(fmt.Sprintf("/proc/self/fd/%d", fd), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return unix.Read(fd, buf)
	}
	defer unix.Close(own)
	return unix.Read(own, buf)
}
