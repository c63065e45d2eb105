package guardian

import (
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// killTimer is a POSIX timer that sends SIGKILL to this process unless it is rearmed in time. SIGKILL also reaches a
// paused process, and CLOCK_BOOTTIME keeps counting while the machine is suspended.
type killTimer struct {
	id      int32
	created bool
}

// sigevent is the kernel's struct sigevent, which is 64 bytes long.
type sigevent struct {
	value  uintptr
	signal int32
	notify int32
	_      [64 - unsafe.Sizeof(uintptr(0)) - 8]byte
}

// arm sets the timer to fire after d, creating it on first use.
func (t *killTimer) arm(d time.Duration) error {
	if !t.created {
		event := sigevent{signal: int32(unix.SIGKILL)} // notify 0 is SIGEV_SIGNAL: the whole process
		_, _, errno := unix.Syscall(unix.SYS_TIMER_CREATE, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&event)), uintptr(unsafe.Pointer(&t.id)))
		if errno != 0 {
			return os.NewSyscallError("timer_create", errno)
		}
		t.created = true
	}
	return t.set(max(d, time.Millisecond))
}

// stop disarms the timer.
func (t *killTimer) stop() {
	if t.created {
		t.set(0) // the timer exists
	}
}

func (t *killTimer) set(d time.Duration) error {
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(d))}
	_, _, errno := unix.Syscall6(unix.SYS_TIMER_SETTIME, uintptr(t.id), 0, uintptr(unsafe.Pointer(&spec)), 0, 0, 0)
	if errno != 0 {
		return os.NewSyscallError("timer_settime", errno)
	}
	return nil
}
