package alarm

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/alarm/report"
)

// File raises an alarm when there is something to read in a file that whoever started the node has handed over: an eventfd of
// the kernel, or a pipe.
type File struct {
	Alarm string
	FD    int
	Bytes int // that are read for one alarm; an eventfd wants 8
	Text  string
	Where string // file:line, for messages
}

// Check says whether there is such a file. Files of this program itself are closed when another one takes its place, and
// those that were handed over are not, before Take.
func (f File) Check() error {
	flags, err := unix.FcntlInt(uintptr(f.FD), unix.F_GETFD, 0)
	if err != nil || flags&unix.FD_CLOEXEC != 0 {
		return fmt.Errorf("%s: file %d is not open: whoever starts the node has to hand it over", f.Where, f.FD)
	}
	return nil
}

// Take keeps the file from programs that the node starts.
func (f File) Take() { unix.CloseOnExec(f.FD) }

// errSilent says that nothing will come any more.
var errSilent = errors.New("its other end is closed")

// Wait raises the alarm each time, until ctx ends. The file stays open.
func (s *System) Wait(ctx context.Context, f File) error {
	over, end, err := os.Pipe()
	if err != nil {
		return err
	}
	defer over.Close()
	defer context.AfterFunc(ctx, func() { end.Close() })()
	ended := int(over.Fd())
	buf := make([]byte, f.Bytes)
	for {
		both := []unix.PollFd{{Fd: int32(f.FD), Events: unix.POLLIN}, {Fd: int32(ended), Events: unix.POLLIN}}
		if _, err := unix.Poll(both, -1); err != nil && !errors.Is(err, unix.EINTR) {
			return err
		}
		if ctx.Err() != nil {
			return nil
		}
		if both[0].Revents == 0 {
			continue
		}
		switch n, err := readNow(f.FD, buf); {
		case errors.Is(err, unix.EAGAIN), errors.Is(err, unix.EINTR): // somebody else has read it
		case err != nil:
			return err
		case n == 0:
			return errSilent
		default:
			if err := s.Raise(f.Alarm, report.Event{Kind: "fd", Text: f.Text}); err != nil {
				return err
			}
		}
	}
}

// readNow does not wait when somebody else has read what there was, as far as the kernel can do that: for pipes since Linux 6.4, without readAgain.
// The file itself is not set to O_NONBLOCK: it is others', too.
func readNow(fd int, buf []byte) (int, error) {
	n, err := unix.Preadv2(fd, [][]byte{buf}, -1, unix.RWF_NOWAIT)
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.ENOSYS) {
		return readAgain(fd, buf)
	}
	return n, err
}

// readAgain opens the pipe once more, which gives it flags of its own.
func readAgain(fd int, buf []byte) (int, error) {
	own, err := unix.Open(fmt.Sprintf("/proc/self/fd/%d", fd), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return unix.Read(fd, buf)
	}
	defer unix.Close(own)
	return unix.Read(own, buf)
}
