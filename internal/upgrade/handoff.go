// Package upgrade implements the mechanics of an in-place upgrade, in which a node replaces its own binary with execve(2)
// and keeps its pid, sockets, leases and daemons. A configuration reload is an upgrade to the same binary.
//
// The running node first probes the new binary ([Binary]). It then stops its components, collects their state in a
// [Handoff] and calls [Handoff.Exec]. The new binary reads the handoff with [Inherit]. Package node orchestrates these steps.
package upgrade

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/clock"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/gateway/subscription"
	"github.com/cohortd/cohort/internal/touch"
	"github.com/cohortd/cohort/legion"
)

// Format is the format of what one program of a node leaves to the next. It also stands for what a node and its
// running guardians say to each other: a program that reads it can talk to the guardians that come with it.
const Format = 1

// Handoff is what one program of a node leaves to the next one of the same boot, which runs in the same process: who it
// is, what it holds, and the files that must not be closed in between. It owns those files until they are taken.
//
// On the way it is in a sealed memfd that COHORT_HANDOFF names: the format, a digest, and this as JSON.
type Handoff struct {
	Version      string        `json:"Version"` // of the program that leaves
	Count        int           `json:"Count"`   // how many programs of this boot have left, that one included
	Node         string        `json:"Node"`
	ID           string        `json:"ID"`
	Boot         uint64        `json:"Boot"`
	Started      clock.Reading `json:"Began"`   // the boot
	StopBegan    clock.Reading `json:"Stopped"` // the program that leaves began to stop
	StopFinished clock.Reading `json:"Left"`    // and had stopped

	Keys       []cluster.Root             `json:"Keys"`
	Draining   bool                       `json:"Draining"`
	ControlSeq uint64                     `json:"Control"`        // sequence of the group
	CacheSeq   uint64                     `json:"Cache"`          // the same
	Peers      []string                   `json:"Peers"`          // where the other nodes are
	Self       string                     `json:"Self,omitempty"` // the address by which they know this one
	Legions    map[string]*legion.Handoff `json:"Legions"`
	Guardians  []Guardian                 `json:"Guardians"` // of the epochs in Legions, and of no legion

	// A program that does not know these passes over them: its node ends what Jobs are, as it ends itself.
	Jobs     []Guardian             `json:"Jobs,omitempty"`    // of commands of no legion that run once
	Touched  map[string]touch.Stamp `json:"Touched,omitempty"` // files that commands wait for, as they were at the last one
	AlarmFDs []int                  `json:"Alarms,omitempty"`  // files of alarm-fd

	Wishes     []syscall.Signal      `json:"Wishes,omitempty"`     // what signals asked for that nobody has done yet
	Texts      map[string][]byte     `json:"Texts,omitempty"`      // of the files of the ini, as they were when the next program checked them
	Messages   map[string][][]byte   `json:"Messages,omitempty"`   // that wait for mules
	Subscribed []subscription.Server `json:"Subscribed,omitempty"` // to this node

	// Files, by number; none is 0.
	Lock  int            `json:"Lock,omitempty"`
	Admin int            `json:"Admin,omitempty"`
	TCP   int            `json:"TCP,omitempty"`
	UDP   int            `json:"UDP,omitempty"`
	HTTP  map[string]int `json:"HTTP,omitempty"`  // by address
	Mules map[string]int `json:"Mules,omitempty"` // by name

	ExecError string `json:"Failed"` // why it is the program that leaves that goes on, after all
	Ending    bool   `json:"Ending"` // the next program is to end as soon as it can: this one was told to while it left

	next          *Binary           // in the program that leaves: the next
	fallbackFiles map[string][]byte // in the program that leaves: those of its own ini
	readErr       error             // in the next: nothing could be read
}

// Guardian is one guardian. See daemons.Handoff.
type Guardian struct {
	State   []byte `json:"State"`
	Control int    `json:"Control,omitempty"`
	Jobs    bool   `json:"Jobs,omitempty"`
}

// take takes the guardian out of the handoff.
func (g *Guardian) Take() daemons.Handoff {
	return daemons.Handoff{State: g.State, Control: TakeFile(&g.Control, "control"), Jobs: g.Jobs}
}

const (
	handoffEnv     = "COHORT_HANDOFF" // pid:fd, so that nobody else's is taken for ours
	handoffMagic   = "cohort handoff"
	handoffSeals   = unix.F_SEAL_SEAL | unix.F_SEAL_SHRINK | unix.F_SEAL_GROW | unix.F_SEAL_WRITE
	maxHandoffSize = 256 << 20
)

// Error is what Run's error says: a Handoff is returned as one.
func (h *Handoff) Error() string { return "node: another program goes on" }

// fds is the numbers of all files that are still owned.
func (h *Handoff) fds() []int {
	all := []int{h.Lock, h.Admin, h.TCP, h.UDP}
	for _, fd := range h.HTTP {
		all = append(all, fd)
	}
	for _, fd := range h.Mules {
		all = append(all, fd)
	}
	for _, g := range slices.Concat(h.Guardians, h.Jobs) {
		all = append(all, g.Control)
	}
	all = append(all, h.AlarmFDs...)
	slices.Sort(all)
	return slices.DeleteFunc(all, func(fd int) bool { return fd == 0 })
}

// Close closes what was not taken.
func (h *Handoff) Close() {
	for _, fd := range h.fds() {
		unix.Close(fd)
	}
	h.Lock, h.Admin, h.TCP, h.UDP, h.HTTP, h.Mules, h.Guardians, h.Jobs, h.AlarmFDs = 0, 0, 0, 0, nil, nil, nil, nil, nil
}

// HasAlarmFile says whether an earlier program has left a file of alarm-fd, which it had under the same number.
func (h *Handoff) HasAlarmFile(fd int) bool { return h != nil && slices.Contains(h.AlarmFDs, fd) }

// give makes the handoff the owner of a file and tells its number, which is 0 for no file.
func TransferFile(f *os.File) (int, error) {
	if f == nil {
		return 0, nil
	}
	defer f.Close()
	return DupFile(f)
}

// lend gives the handoff a copy.
func DupFile(f *os.File) (int, error) {
	if f == nil {
		return 0, nil
	}
	raw, err := f.SyscallConn() // Fd would change how it blocks, for all who share it
	if err != nil {
		return 0, err
	}
	var fd int
	var dupErr error
	if err := raw.Control(func(own uintptr) { fd, dupErr = unix.FcntlInt(own, unix.F_DUPFD_CLOEXEC, 3) }); err != nil {
		return 0, err
	}
	return fd, dupErr
}

// take takes a file out of the handoff; nil if there is none.
func TakeFile(fd *int, name string) *os.File {
	if *fd == 0 {
		return nil
	}
	f := os.NewFile(uintptr(*fd), name)
	*fd = 0
	return f
}

// sockets takes the gateway's.
func (h *Handoff) TakeSockets() map[string]*os.File {
	out := map[string]*os.File{}
	for addr, fd := range h.HTTP {
		out[addr] = os.NewFile(uintptr(fd), addr)
	}
	h.HTTP = nil
	return out
}

// encode makes the bytes that Decode reads.
func (h *Handoff) Encode() ([]byte, error) {
	b, err := json.Marshal(h)
	if err != nil {
		return nil, err
	}
	return addHeader(b), nil
}

// addHeader puts the format and the digest before the text.
func addHeader(text []byte) []byte {
	sum := sha256.Sum256(text)
	return append(append(fmt.Appendf(nil, "%s %d\n", handoffMagic, Format), sum[:]...), text...)
}

func Decode(b []byte) (*Handoff, error) {
	header, rest, _ := bytes.Cut(b, []byte("\n"))
	format, ok := strings.CutPrefix(string(header), handoffMagic+" ")
	if !ok {
		return nil, errors.New("it is no handoff")
	}
	if format != strconv.Itoa(Format) {
		return nil, fmt.Errorf("it has format %.20q, and this program reads %d", format, Format)
	}
	if len(rest) < sha256.Size {
		return nil, errors.New("it is cut off")
	}
	sum, text := rest[:sha256.Size], rest[sha256.Size:]
	if want := sha256.Sum256(text); !bytes.Equal(sum, want[:]) {
		return nil, errors.New("it was changed, or is cut off")
	}
	h := &Handoff{}
	if err := json.Unmarshal(text, h); err != nil {
		return nil, err
	}
	return h, h.validate()
}

// validate looks for what would do damage. No file may be one of the three that every process has, or named twice.
func (h *Handoff) validate() error {
	all := h.fds()
	if len(all) > 0 && all[0] < 3 || len(slices.Compact(slices.Clone(all))) < len(all) {
		return fmt.Errorf("its files are %v", all)
	}
	if h.ID == "" || h.Boot == 0 || h.Count < 1 {
		return errors.New("it does not say whose it is")
	}
	for name, l := range h.Legions {
		if l == nil || l.Epoch != 0 && (l.Seq == 0 || l.Numbers.Lease <= 0) {
			return fmt.Errorf("legion %s has no epoch that makes sense", name)
		}
	}
	return nil
}

// writeMemfd writes the handoff into a sealed memfd.
func (h *Handoff) writeMemfd() (fd int, err error) {
	b, err := h.Encode()
	if err != nil {
		return 0, err
	}
	if fd, err = unix.MemfdCreate("cohort-handoff", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING); err != nil {
		return 0, os.NewSyscallError("memfd_create", err)
	}
	for len(b) > 0 && err == nil {
		var n int
		n, err = unix.Write(fd, b)
		b = b[max(n, 0):]
	}
	if err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, handoffSeals)
	}
	if err != nil {
		unix.Close(fd)
		return 0, os.NewSyscallError("write the handoff", err)
	}
	return fd, nil
}

// readMemfd reads a memfd that put made, and closes it.
func readMemfd(fd int) (*Handoff, error) {
	seals, err := unix.FcntlInt(uintptr(fd), unix.F_GET_SEALS, 0)
	if err != nil { // what has no seals is not ours to close
		return nil, os.NewSyscallError("look at its seals", err)
	}
	f := os.NewFile(uintptr(fd), "handoff")
	defer f.Close()
	if seals&handoffSeals != handoffSeals {
		return nil, errors.New("it is not sealed")
	}
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if info.Size() > maxHandoffSize {
		return nil, fmt.Errorf("it has %d bytes", info.Size())
	}
	b := make([]byte, info.Size())
	if _, err := f.ReadAt(b, 0); err != nil {
		return nil, err
	}
	return Decode(b)
}

// Inherit takes what an earlier program of this process has left; nil if there was none. Call it before anything is opened
// or started. When it cannot be read, everything that was left is closed, which ends what hung on it, and Run begins a new
// boot and says why.
func Inherit() *Handoff {
	text, ok := os.LookupEnv(handoffEnv)
	if !ok {
		return nil
	}
	os.Unsetenv(handoffEnv) //nolint:errcheck // never fails; no child of ours is to see it
	pid, number, _ := strings.Cut(text, ":")
	if pid != strconv.Itoa(os.Getpid()) {
		return nil
	}
	// exec was told a number for a path, and the kernel has named us after it.
	os.WriteFile("/proc/self/comm", []byte(filepath.Base(os.Args[0])), 0) //nolint:errcheck // cosmetic
	fd, err := strconv.Atoi(number)
	if err != nil || fd < 3 {
		fd = -1
	}
	h, err := readMemfd(fd)
	if err == nil {
		err = setCloseOnExec(h.fds(), true)
	}
	if err != nil {
		closeInherited()
		return &Handoff{readErr: err}
	}
	return h
}

// setCloseOnExec says whether files are closed when another program takes the place of this one.
func setCloseOnExec(fds []int, on bool) error {
	flag := 0
	if on {
		flag = unix.FD_CLOEXEC
	}
	for _, fd := range fds {
		if _, err := unix.FcntlInt(uintptr(fd), unix.F_SETFD, flag); err != nil {
			return fmt.Errorf("file %d: %w", fd, err)
		}
	}
	return nil
}

// closeInherited closes all that is not closed on exec, but for the three files that every process has: this program has
// opened nothing like that.
func closeInherited() {
	entries, _ := os.ReadDir("/proc/self/fd") // without it they stay, and the guardians see their deadline
	for _, e := range entries {
		fd, err := strconv.Atoi(e.Name())
		if err != nil || fd < 3 {
			continue
		}
		if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err == nil && flags&unix.FD_CLOEXEC == 0 {
			unix.Close(fd)
		}
	}
}

// Exec makes this process the next program. It returns only if that is not possible, with all files closed: then the
// guardians take the node for dead, as it is.
func (h *Handoff) Exec() error {
	defer h.Close()
	defer h.next.Close()
	err := h.exec(h.next.path())
	// It was looked at before all was stopped, so this is all but impossible. What we are ourselves can run.
	h.ExecError, h.Texts = err.Error(), h.fallbackFiles
	return fmt.Errorf("hand over to another program: %w", errors.Join(err, h.exec("/proc/self/exe")))
}

func (h *Handoff) exec(path string) error {
	fd, err := h.writeMemfd()
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	env := append(os.Environ(), fmt.Sprintf("%s=%d:%d", handoffEnv, os.Getpid(), fd))
	fds := append(h.fds(), fd)
	syscall.ForkLock.Lock() // nobody may be born in between, with all of our files
	defer syscall.ForkLock.Unlock()
	if err = setCloseOnExec(fds, false); err == nil {
		err = syscall.Exec(path, os.Args, env)
	}
	return errors.Join(fmt.Errorf("%s: %w", path, err), setCloseOnExec(fds, true))
}

// TakeMule takes the socket of a mule out of the handoff.
func (h *Handoff) TakeMule(name string) *os.File {
	fd := h.Mules[name]
	delete(h.Mules, name)
	return TakeFile(&fd, "mule")
}

// SetNext records the binary that Exec runs. current holds the configuration files of the running binary, by path; they
// are passed on instead of the new ones if Exec has to fall back to the running binary.
func (h *Handoff) SetNext(next *Binary, current map[string][]byte) {
	h.next, h.Texts, h.fallbackFiles = next, next.configFiles, current
}

// Err returns the reason why Inherit could not read the handoff, or nil. If it is not nil, all other fields are zero.
func (h *Handoff) Err() error { return h.readErr }
