// Package heartbeat records which processes ran when, so that tests can detect overlapping epochs without trusting a
// node's status or log. Each test daemon writes a timestamp every millisecond to a shared memory-mapped file, the
// [Board]. Pure functions then analyze the recorded spans.
//
// All times are the host's CLOCK_BOOTTIME, even for a process in a time namespace.
package heartbeat

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	maxEntries = 1 << 15
	headerSize = 64

	// pauseThreshold is the longest gap between heartbeats that does not count as a pause.
	pauseThreshold = 250 * time.Millisecond
)

// boardEntry is one period in which a process ran without a pause. The writer stores first last, so a non-zero first
// means that the entry is complete.
type boardEntry struct {
	epoch uint64
	pid   uint64
	start uint64
	kind  [16]byte
	first atomic.Int64
	last  atomic.Int64
	_     [8]byte
}

// Board is a memory-mapped file in which processes record heartbeats. Several processes may use it concurrently.
type Board struct{ mem []byte }

// Create creates and maps an empty board at path, which should be on a memory file system.
func Create(path string) (*Board, error) {
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		return nil, err
	}
	if err := os.Truncate(path, headerSize+maxEntries*int64(unsafe.Sizeof(boardEntry{}))); err != nil {
		return nil, err
	}
	return Open(path)
}

// Open maps an existing board.
func Open(path string) (*Board, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	mem, err := unix.Mmap(int(f.Fd()), 0, headerSize+maxEntries*int(unsafe.Sizeof(boardEntry{})), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map %s: %w", path, err)
	}
	return &Board{mem}, nil
}

// Close unmaps the board.
func (b *Board) Close() error { return unix.Munmap(b.mem) }

func (b *Board) entryCount() *atomic.Int64 { return (*atomic.Int64)(unsafe.Pointer(&b.mem[0])) }

func (b *Board) entry(i int64) *boardEntry {
	return (*boardEntry)(unsafe.Pointer(&b.mem[headerSize+i*int64(unsafe.Sizeof(boardEntry{}))]))
}

// Recorder writes the heartbeats of one process. It is not safe for concurrent use.
type Recorder struct {
	board       *Board
	identity    boardEntry // identity that is copied into each new entry
	current     *boardEntry
	last        time.Duration
	clockOffset time.Duration // offset of this process's boot clock from the host's
}

// NewRecorder returns a Recorder for the calling process. Each epoch may have only one live process of a kind, unless
// the kind starts with a plus sign.
func (b *Board) NewRecorder(epoch uint64, kind string) (*Recorder, error) {
	pid, start, err := hostIdentity()
	if err != nil {
		return nil, err
	}
	recorder := &Recorder{board: b, clockOffset: bootClockOffset()}
	recorder.identity.epoch, recorder.identity.pid, recorder.identity.start = epoch, pid, start
	copy(recorder.identity.kind[:], kind)
	return recorder, nil
}

// Beat records that the process is running now. It returns an error if the board is full.
func (r *Recorder) Beat() error {
	now := Now() - r.clockOffset
	if r.current == nil || now-r.last > pauseThreshold {
		i := r.board.entryCount().Add(1) - 1
		if i >= maxEntries {
			return errors.New("heartbeat board is full")
		}
		r.current = r.board.entry(i)
		r.current.epoch, r.current.pid, r.current.start, r.current.kind = r.identity.epoch, r.identity.pid, r.identity.start, r.identity.kind
		r.current.last.Store(int64(now))
		r.current.first.Store(int64(now))
	}

	r.current.last.Store(int64(now))
	r.last = now
	return nil
}

// Now returns CLOCK_BOOTTIME as the calling process sees it.
func Now() time.Duration {
	var ts unix.Timespec
	unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts) // cannot fail on Linux
	return time.Duration(ts.Nano())
}

// HostProc is where a test mounts the host's /proc in a container or machine that has its own PID namespace, so that
// its processes are recorded under their PIDs on the host.
const HostProc = "/host/proc"

// hostIdentity returns this process's PID and start time as the host sees them. In a guardian's PID namespace, the
// host's /proc is hidden under that of the namespace. A thread with its own mounts uncovers it, which requires
// CAP_SYS_ADMIN; a process without that capability returns its PID inside the namespace.
func hostIdentity() (pid, start uint64, err error) {
	if pid, start, err := procIdentity(HostProc); err == nil {
		return pid, start, nil
	}
	if name, _ := os.ReadFile("/proc/1/comm"); string(name) != "cohort-init\n" {
		return procIdentity("/proc")
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked, so no other goroutine runs with these mounts
		if unix.Unshare(unix.CLONE_NEWNS) == nil && unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "") == nil {
			unix.Unmount("/proc", unix.MNT_DETACH) // the namespace's /proc is then used
		}
		pid, start, err = procIdentity("/proc")
	}()

	<-done
	return pid, start, err
}

// procIdentity returns this process's PID and start time according to the proc file system at dir.
func procIdentity(dir string) (pid, start uint64, err error) {
	link, err := os.Readlink(dir + "/self")
	if err != nil {
		return 0, 0, err
	}
	if pid, err = strconv.ParseUint(link, 10, 64); err != nil {
		return 0, 0, err
	}
	start, err = startTime(dir, int(pid))
	return pid, start, err
}

// StartTime returns a process's start time in clock ticks. Together with the PID it identifies the process uniquely.
func StartTime(pid int) (uint64, error) { return startTime("/proc", pid) }

func startTime(dir string, pid int) (uint64, error) {
	stat, err := os.ReadFile(dir + "/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return 0, err
	}
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	if len(fields) < 20 {
		return 0, fmt.Errorf("/proc/%d/stat has %d fields", pid, len(fields))
	}
	return strconv.ParseUint(string(fields[19]), 10, 64)
}

// bootClockOffset returns the boot clock offset of this process's time namespace.
func bootClockOffset() time.Duration {
	text, _ := os.ReadFile("/proc/self/timens_offsets") // the file does not exist on older kernels
	for line := range strings.Lines(string(text)) {
		f := strings.Fields(line)
		if len(f) != 3 || f[0] != "boottime" {
			continue
		}
		s, _ := strconv.ParseInt(f[1], 10, 64)
		ns, _ := strconv.ParseInt(f[2], 10, 64)
		return time.Duration(s)*time.Second + time.Duration(ns)
	}
	return 0
}
