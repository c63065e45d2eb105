package guardian

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/proc"
)

// When the guardian is killed, the kernel sends the parent-death signals only once the main thread, which forked the programs,
// has finished its exit. A program must not be able to delay that, so the main thread follows two rules:
//   - It leaves calls that can outlast SIGKILL to other threads; see offMainThread.
//   - It has its own descriptor table, without any file that a program can use. The last thread of a table closes its files,
//     and that waits for the lock of a pipe, or for a hung volume.
//
// All other goroutines share the original table. A descriptor that is opened after splitFDTable is valid on only one side.

// splitFDTable gives the main thread its own descriptor table. If that is forbidden, all threads keep sharing one.
func (g *guardianProcess) splitFDTable() (err error) {
	g.passFD, err = unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return os.NewSyscallError("socketpair", err)
	}

	time.AfterFunc(time.Hour, func() {}).Stop() // the first timer opens the runtime's poller, which both tables need
	g.ownFDTable = proc.UnshareFDTable() == nil
	if g.ownFDTable {
		offMainThread(func() { unix.Close(g.control) }) // the node gets EOF even if another thread cannot exit
	}
	return nil
}

// offMainThread runs f on another thread, and waits for it in a way that SIGKILL interrupts.
func offMainThread(f func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		f()
	}()
	<-done
}

// moveOffMainThread closes fd, and returns a copy of it that is valid on the other threads.
func (g *guardianProcess) moveOffMainThread(fd int) (moved int, err error) {
	err = unix.Sendmsg(g.passFD[0], nil, unix.UnixRights(fd), nil, 0)
	unix.Close(fd)
	if err != nil {
		return -1, os.NewSyscallError("sendmsg", err)
	}

	offMainThread(func() { moved, err = receiveFD(g.passFD[1]) })
	return moved, err
}

func receiveFD(socket int) (int, error) {
	control := make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := unix.Recvmsg(socket, nil, control, unix.MSG_CMSG_CLOEXEC)
	if err != nil {
		return -1, os.NewSyscallError("recvmsg", err)
	}

	messages, err := unix.ParseSocketControlMessage(control[:n])
	if err != nil || len(messages) == 0 { // the kernel drops a descriptor for which it has no room
		return -1, errors.Join(err, os.NewSyscallError("recvmsg", unix.EMFILE))
	}

	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil {
		return -1, err
	}
	return fds[0], nil
}

// releaseStandardFiles replaces the main thread's standard input, output and error. A foreground program shares them, and any
// of them can be on a volume that hangs.
func (g *guardianProcess) releaseStandardFiles() {
	if !g.ownFDTable {
		return
	}
	for fd := range 3 {
		unix.Dup3(g.devNull, fd, 0) // cannot fail with these values
	}
}
