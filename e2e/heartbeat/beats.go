// Package heartbeat is how tests know who ran when. Programs that a legion runs write down that they live, every
// millisecond, into a file in memory that the test maps too; nothing a node says or logs is asked. What is judged is
// decided here, by functions of what was written.
//
// All times are CLOCK_BOOTTIME of the machine, also of who lives in a time namespace.
package heartbeat

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	entries = 1 << 15
	header  = 64

	// pause is how long nothing may be heard of a program before it counts as having stood still.
	pause = 250 * time.Millisecond
)

// entry is one stretch of time in which a process lived without a pause. Everything but last is written before first.
type entry struct {
	epoch uint64
	pid   uint64
	start uint64
	kind  [16]byte
	first atomic.Int64
	last  atomic.Int64
	_     [8]byte
}

// Board is what the beats are written on.
type Board struct{ mem []byte }

// Create makes an empty board in the file path, which should lie in memory.
func Create(path string) (*Board, error) {
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		return nil, err
	}
	if err := os.Truncate(path, header+entries*int64(unsafe.Sizeof(entry{}))); err != nil {
		return nil, err
	}
	return Open(path)
}

// Open maps a board that was made.
func Open(path string) (*Board, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	mem, err := unix.Mmap(int(f.Fd()), 0, header+entries*int(unsafe.Sizeof(entry{})), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map %s: %w", path, err)
	}
	return &Board{mem}, nil
}

// Close unmaps it.
func (b *Board) Close() error { return unix.Munmap(b.mem) }

func (b *Board) taken() *atomic.Int64 { return (*atomic.Int64)(unsafe.Pointer(&b.mem[0])) }

func (b *Board) entry(i int64) *entry {
	return (*entry)(unsafe.Pointer(&b.mem[header+i*int64(unsafe.Sizeof(entry{}))]))
}

// Pulse is one process's.
type Pulse struct {
	board *Board
	own   entry // as it is written anew after a pause
	at    *entry
	last  time.Duration
	ahead time.Duration // of this process's boot clock to the machine's
}

// Begin prepares to beat as one of what an epoch runs. Of a kind there may be one in each epoch; when it begins with a
// plus sign, any number.
func (b *Board) Begin(epoch uint64, kind string) (*Pulse, error) {
	pid, start, err := self()
	if err != nil {
		return nil, err
	}
	p := &Pulse{board: b, ahead: ahead()}
	p.own.epoch, p.own.pid, p.own.start = epoch, pid, start
	copy(p.own.kind[:], kind)
	return p, nil
}

// Beat says that this process lives now.
func (p *Pulse) Beat() error {
	now := Now() - p.ahead
	if p.at == nil || now-p.last > pause {
		i := p.board.taken().Add(1) - 1
		if i >= entries {
			return errors.New("the board is full")
		}
		p.at = p.board.entry(i)
		p.at.epoch, p.at.pid, p.at.start, p.at.kind = p.own.epoch, p.own.pid, p.own.start, p.own.kind
		p.at.last.Store(int64(now))
		p.at.first.Store(int64(now))
	}
	p.at.last.Store(int64(now))
	p.last = now
	return nil
}

// Now is CLOCK_BOOTTIME as this process has it.
func Now() time.Duration {
	var ts unix.Timespec
	unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts) //nolint:errcheck // Linux has it
	return time.Duration(ts.Nano())
}

// self is how others see this process: in a pid namespace its own idea of its pid is another one, but /proc is theirs.
func self() (pid, start uint64, err error) {
	link, err := os.Readlink("/proc/self")
	if err != nil {
		return 0, 0, err
	}
	if pid, err = strconv.ParseUint(link, 10, 64); err != nil {
		return 0, 0, err
	}
	start, err = StartOf(int(pid))
	return pid, start, err
}

// StartOf is when a process was started, in ticks: together with the pid it tells it from every other one.
func StartOf(pid int) (uint64, error) {
	stat, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return 0, err
	}
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	if len(fields) < 20 {
		return 0, fmt.Errorf("/proc/%d/stat has %d fields", pid, len(fields))
	}
	return strconv.ParseUint(string(fields[19]), 10, 64)
}

// ahead is how far a time namespace puts this process's boot clock ahead.
func ahead() time.Duration {
	text, _ := os.ReadFile("/proc/self/timens_offsets") // older kernels have none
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
