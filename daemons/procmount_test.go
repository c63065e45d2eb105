//go:build integration

package daemons

import (
	"errors"
	"os"
	"runtime"
	"strings"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// onOwnThread runs prepare and then body on a thread that exits afterwards. A guardian that body starts inherits the
// thread's mount namespace and seccomp filter.
func onOwnThread(t *testing.T, prepare func() error, body func()) {
	t.Helper()
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked
		if err := prepare(); err != nil {
			t.Error(err)
			return
		}
		body()
	}()
	<-done
}

func TestIsolatedDaemonHasMatchingProcAndSlaveMounts(t *testing.T) {
	requirePIDNamespaces(t)
	f := newFixture(t)
	early, late := t.TempDir(), t.TempDir()
	sharedMounts := func() error { // as under systemd, but without propagation to the real host
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return err
		}
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			return err
		}
		return unix.Mount("", "/", "", unix.MS_REC|unix.MS_SHARED, "")
	}

	onOwnThread(t, sharedMounts, func() {
		before, err := os.ReadFile("/proc/thread-self/mountinfo")
		if err != nil {
			t.Error(err)
		}

		g := f.startGuardian(f.spec("mount -t tmpfs none "+early+" && cat /proc/$$/comm /proc/1/comm; until cat "+late+"/file 2>/dev/null; do sleep 0.02; done; exec sleep 1000"), startOptions{}, testLog(t))
		await(t, "the process names", longTimeout, func() bool { return len(g.Lines("d0", 9)) >= 2 })
		if after, _ := os.ReadFile("/proc/thread-self/mountinfo"); string(after) != string(before) {
			t.Errorf("the host's mounts changed from\n%s\nto\n%s", before, after)
		}
		if err := errors.Join(unix.Mount("none", late, "tmpfs", 0, ""), os.WriteFile(late+"/file", []byte("mounted later\n"), 0o600)); err != nil {
			t.Error(err)
		}
		defer unix.Unmount(late, unix.MNT_DETACH) // the namespace ends with the test

		await(t, "the host's later mount", longTimeout, func() bool { return len(g.Lines("d0", 9)) >= 3 })
		if got, want := strings.Join(g.Lines("d0", 9), ", "), "sh, cohort-init, mounted later"; got != want {
			t.Errorf("the daemon printed %q, want %q", got, want)
		}
		g.Stop(0)
		awaitClosed(t, "down", g.Down(), longTimeout)
	})
}

// forbidMount makes mount(2) fail for the calling thread and its children, as a container's security profile does.
func forbidMount() error {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the system call number
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_MOUNT, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EACCES)},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, errno := unix.Syscall(unix.SYS_PRCTL, unix.PR_SET_SECCOMP, unix.SECCOMP_MODE_FILTER, uintptr(unsafe.Pointer(&program))); errno != 0 {
		return errno
	}
	return nil
}

func TestDaemonRunsWithWarningWhenProcCannotBeMounted(t *testing.T) {
	requirePIDNamespaces(t)
	f := newFixture(t)
	var log strings.Builder
	onOwnThread(t, forbidMount, func() {
		g := f.startGuardian(f.spec("sleep 1000"), startOptions{}, bufferLog(&log))
		await(t, "running", longTimeout, func() bool { return g.Status()[0].State == Running })
		if s := g.Status()[0]; !s.Isolated || s.Restarts != 0 {
			t.Errorf("status = %+v, want an isolated daemon without restarts", s)
		}
		g.Stop(0)
		awaitClosed(t, "down", g.Down(), longTimeout)
	})

	if want := `level=WARN msg="guardian event" source=d0 detail="cannot mount /proc`; !strings.Contains(log.String(), want) {
		t.Errorf("the log lacks %s:\n%s", want, &log)
	}
}
