// Package upgrade implements the mechanics of an in-place upgrade, in which a node replaces its own binary with execve(2)
// and keeps its pid, sockets, leases and daemons. A reload that cannot be applied by swapping the request policy is an
// upgrade to the same binary.
//
// The running node first probes the new binary ([Binary]). It then stops its components, collects their state in a
// [Handoff] and calls [Handoff.Exec]. The new binary reads the handoff with [Inherit]. Package node orchestrates these steps.
package upgrade

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/sys/capability"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion"
)

// Format is the version of the handoff format. It also covers the protocol between a node and its guardians: a binary
// that reads this format can control the guardians that it inherits.
const Format = 1

// Handoff is the state that a node's binary passes to its successor in the same process: the node's identity, its
// leases, and the file descriptors that must stay open. A Handoff owns these descriptors until they are taken or it is
// closed. It is not safe for concurrent use.
//
// Across execve(2) it travels in a sealed memfd that COHORT_HANDOFF names. The memfd holds a format line, a SHA-256
// digest and this struct as JSON. The JSON keys are read by other versions and must not change.
type Handoff struct {
	Version      string        `json:"version"` // version of the old binary
	Count        int           `json:"count"`   // upgrades in this incarnation, including this one
	Node         string        `json:"node"`
	ID           string        `json:"id"`
	Incarnation  uint64        `json:"incarnation"`
	Started      clock.Reading `json:"started"`       // start of the incarnation
	StopStarted  clock.Reading `json:"stop_started"`  // when the old binary began to stop
	StopFinished clock.Reading `json:"stop_finished"` // when it had stopped

	AbortedRequests int `json:"aborted_requests,omitempty"` // requests that outlasted reload-mercy

	GeneratedSecret string `json:"generated_secret,omitempty"` // the cluster secret, if none is configured

	Keys       []cluster.RootKey          `json:"keys"`
	Draining   bool                       `json:"draining"`
	ControlSeq uint64                     `json:"control_seq"`    // request sequence number in the control group
	CacheSeq   uint64                     `json:"cache_seq"`      // request sequence number in the cache group
	Peers      []string                   `json:"peers"`          // addresses of the other live nodes
	Self       string                     `json:"self,omitempty"` // advertised address of this node
	Legions    map[string]*legion.Handoff `json:"legions"`
	Guardians  []Guardian                 `json:"guardians"` // for the epochs in Legions, and for daemons of no legion

	Jobs     []Guardian `json:"jobs,omitempty"`      // running one-shot commands of no legion
	AlarmFDs []int      `json:"alarm_fds,omitempty"` // alarm-fd descriptors

	PendingSignals []syscall.Signal  `json:"pending_signals,omitempty"` // received signals that have not been handled yet
	ConfigFiles    map[string][]byte `json:"config_files,omitempty"`    // configuration files as the new binary validated them, by path

	Reload bool `json:"reload,omitempty"` // the operator requested a reload rather than an upgrade

	Installed string `json:"installed,omitempty"` // path from which the node was first started

	ControlApplied uint64 `json:"control_applied,omitempty"` // index of the last entry that was applied in the control group
	CacheApplied   uint64 `json:"cache_applied,omitempty"`   // index of the last entry that was applied in the cache group

	RestartDaemons []string `json:"restart_daemons,omitempty"` // daemons that the new binary must restart even if they are unchanged

	// What the features have registered with the host, by name.
	State   map[string]json.RawMessage `json:"state,omitempty"`
	Streams map[string]int             `json:"streams,omitempty"` // descriptors of memfds, for state that can be large, and of connections

	// File descriptors; 0 means none.
	Lock  int            `json:"lock,omitempty"`
	Admin int            `json:"admin,omitempty"`
	TCP   int            `json:"tcp,omitempty"`
	UDP   int            `json:"udp,omitempty"`
	HTTP  map[string]int `json:"http,omitempty"`  // client listeners, by address
	Mules map[string]int `json:"mules,omitempty"` // mule sockets, by mule name

	ExecError     string `json:"exec_error"`     // why the new binary failed to execute, if the old one was re-executed
	ExitRequested bool   `json:"exit_requested"` // a shutdown was requested during the upgrade; the new binary must exit

	next          *Binary           // outgoing: the binary to execute
	fallbackFiles map[string][]byte // outgoing: the configuration files of the old binary
	readErr       error             // incoming: why the handoff could not be read
}

// Guardian is the serialized form of a daemons.Handoff: the state and the control socket of one guardian process.
type Guardian struct {
	State   []byte `json:"state"`
	Control int    `json:"control,omitempty"`

	Unfinished []daemons.UnfinishedJob `json:"unfinished,omitempty"`
}

// Take converts g to a daemons.Handoff, which takes ownership of the control socket.
func (g *Guardian) Take() daemons.Handoff {
	return daemons.Handoff{State: g.State, Control: TakeFile(&g.Control, "control"), Unfinished: g.Unfinished}
}

const (
	handoffEnv     = "COHORT_HANDOFF" // "pid:fd"; the pid guards against a value inherited from another process
	handoffMagic   = "cohort handoff"
	handoffSeals   = unix.F_SEAL_SEAL | unix.F_SEAL_SHRINK | unix.F_SEAL_GROW | unix.F_SEAL_WRITE
	maxHandoffSize = 256 << 20
)

// Error implements error, because a node's Run method returns a Handoff as its error.
func (h *Handoff) Error() string { return "node stopped for an in-place upgrade" }

// fds returns the sorted file descriptors that h still owns.
func (h *Handoff) fds() []int {
	all := []int{h.Lock, h.Admin, h.TCP, h.UDP}
	for _, named := range []map[string]int{h.HTTP, h.Mules, h.Streams} {
		all = slices.AppendSeq(all, maps.Values(named))
	}
	for _, g := range slices.Concat(h.Guardians, h.Jobs) {
		all = append(all, g.Control)
	}
	all = append(all, h.AlarmFDs...)
	slices.Sort(all)
	return slices.DeleteFunc(all, func(fd int) bool { return fd == 0 })
}

// Close discards all file descriptors and named state that have not been taken.
func (h *Handoff) Close() {
	for _, fd := range h.fds() {
		unix.Close(fd)
	}

	h.Lock = 0
	h.Admin = 0
	h.TCP = 0
	h.UDP = 0
	h.HTTP = nil
	h.Mules = nil
	h.Guardians = nil
	h.Jobs = nil
	h.AlarmFDs = nil
	h.State = nil
	h.Streams = nil
}

// HasAlarmFile reports whether the previous binary passed on the alarm-fd descriptor fd. h may be nil.
func (h *Handoff) HasAlarmFile(fd int) bool { return h != nil && slices.Contains(h.AlarmFDs, fd) }

// TransferFile closes f and returns a duplicate of its descriptor for storing in a Handoff. It returns 0 if f is nil.
func TransferFile(f *os.File) (int, error) {
	if f == nil {
		return 0, nil
	}
	defer f.Close()
	return DupFile(f)
}

// DupFile returns a close-on-exec duplicate of the descriptor of f, for storing in a Handoff. It returns 0 if f is nil.
func DupFile(f *os.File) (int, error) {
	if f == nil {
		return 0, nil
	}

	raw, err := f.SyscallConn() // f.Fd would switch the shared open file description to blocking mode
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

// TakeFile takes ownership of the Handoff descriptor *fd and sets *fd to 0. It returns nil if *fd is 0.
func TakeFile(fd *int, name string) *os.File {
	if *fd == 0 {
		return nil
	}
	f := os.NewFile(uintptr(*fd), name)
	*fd = 0
	return f
}

// PutState implements host.Handoff.
func (h *Handoff) PutState(name string, value []byte) {
	if h.State == nil {
		h.State = map[string]json.RawMessage{}
	}
	h.State[name] = value
}

// TakeState implements host.Handoff.
func (h *Handoff) TakeState(name string) []byte {
	defer delete(h.State, name)
	return h.State[name]
}

// PutStream implements host.Handoff. It stores the output of write in a new memfd, with the file offset at the start.
func (h *Handoff) PutStream(name string, write func(io.Writer) error) error {
	fd, err := unix.MemfdCreate(fmt.Sprintf("cohort-%.200s", name), unix.MFD_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("memfd_create", err)
	}

	f := os.NewFile(uintptr(fd), name)
	defer f.Close()
	if err := write(f); err != nil {
		return err
	}

	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}
	return h.PutFile(name, f)
}

// PutFile stores a duplicate of f, which TakeStream returns. The new binary closes it unless a feature takes it.
func (h *Handoff) PutFile(name string, f *os.File) error {
	fd, err := DupFile(f)
	if err != nil {
		return err
	}
	if h.Streams == nil {
		h.Streams = map[string]int{}
	}
	h.Streams[name] = fd
	return nil
}

// TakeStream implements host.Handoff.
func (h *Handoff) TakeStream(name string) *os.File {
	fd := h.Streams[name]
	delete(h.Streams, name)
	return TakeFile(&fd, name)
}

// DiscardState discards the named state that has not been taken, because its feature is no longer configured.
func (h *Handoff) DiscardState() {
	for _, fd := range h.Streams {
		unix.Close(fd)
	}
	h.State = nil
	h.Streams = nil
}

// AddSocket stores the client listener f under addr, and closes f.
func (h *Handoff) AddSocket(addr string, f *os.File) error {
	fd, err := TransferFile(f)
	if err != nil {
		return err
	}
	if h.HTTP == nil {
		h.HTTP = map[string]int{}
	}
	h.HTTP[addr] = fd
	return nil
}

// TakeSocket takes ownership of the client listener for addr. It returns nil if there is none.
func (h *Handoff) TakeSocket(addr string) *os.File {
	fd := h.HTTP[addr]
	delete(h.HTTP, addr)
	return TakeFile(&fd, addr)
}

// TakeSockets takes ownership of the client listeners, by address.
func (h *Handoff) TakeSockets() map[string]*os.File {
	out := map[string]*os.File{}
	for addr, fd := range h.HTTP {
		out[addr] = os.NewFile(uintptr(fd), addr)
	}
	h.HTTP = nil
	return out
}

// Encode serializes h in the format that Decode reads.
func (h *Handoff) Encode() ([]byte, error) {
	b, err := json.Marshal(h)
	if err != nil {
		return nil, err
	}
	return addHeader(b), nil
}

// addHeader prefixes text with the format line and its SHA-256 digest.
func addHeader(text []byte) []byte {
	sum := sha256.Sum256(text)
	b := fmt.Appendf(nil, "%s %d\n", handoffMagic, Format)
	b = append(b, sum[:]...)
	return append(b, text...)
}

// Decode parses an encoded handoff, and verifies its format version, digest and contents.
func Decode(b []byte) (*Handoff, error) {
	header, rest, _ := bytes.Cut(b, []byte("\n"))
	format, ok := strings.CutPrefix(string(header), handoffMagic+" ")
	if !ok {
		return nil, errors.New("missing handoff header")
	}

	if format != strconv.Itoa(Format) {
		return nil, fmt.Errorf("handoff has format %.20q, but this binary reads %d", format, Format)
	}
	if len(rest) < sha256.Size {
		return nil, errors.New("handoff is truncated")
	}

	sum := rest[:sha256.Size]
	text := rest[sha256.Size:]
	if want := sha256.Sum256(text); !bytes.Equal(sum, want[:]) {
		return nil, errors.New("handoff checksum mismatch: corrupt or truncated")
	}

	h := &Handoff{}
	if err := json.Unmarshal(text, h); err != nil {
		return nil, err
	}
	return h, h.validate()
}

// validate rejects a handoff that would be unsafe to use: one that lists a standard stream or the same descriptor
// twice, has no node identity, or has an inconsistent lease.
func (h *Handoff) validate() error {
	all := h.fds()
	if (len(all) > 0 && all[0] < 3) || len(slices.Compact(slices.Clone(all))) < len(all) {
		return fmt.Errorf("handoff has invalid or duplicate file descriptors %v", all)
	}

	if h.ID == "" || h.Incarnation == 0 || h.Count < 1 {
		return errors.New("handoff has no node identity")
	}

	for name, l := range h.Legions {
		if l == nil || (l.Epoch != 0 && (l.RenewSeq == 0 || l.Timing.Lease <= 0)) {
			return fmt.Errorf("handoff has an invalid epoch for legion %s", name)
		}
	}
	return nil
}

// writeMemfd writes the encoded handoff to a new sealed memfd and returns its descriptor.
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
		return 0, os.NewSyscallError("write handoff", err)
	}
	return fd, nil
}

// readMemfd decodes a memfd created by writeMemfd, and closes it.
func readMemfd(fd int) (*Handoff, error) {
	seals, err := unix.FcntlInt(uintptr(fd), unix.F_GET_SEALS, 0)
	if err != nil { // not a memfd, so it is not ours to close
		return nil, os.NewSyscallError("get seals of handoff memfd", err)
	}

	f := os.NewFile(uintptr(fd), "handoff")
	defer f.Close()
	if seals&handoffSeals != handoffSeals {
		return nil, errors.New("handoff memfd is not sealed")
	}

	info, err := f.Stat()
	if err != nil {
		return nil, err
	}

	if info.Size() > maxHandoffSize {
		return nil, fmt.Errorf("handoff is too large: %d bytes", info.Size())
	}

	b := make([]byte, info.Size())
	if _, err := f.ReadAt(b, 0); err != nil {
		return nil, err
	}
	return Decode(b)
}

// Inherit returns the handoff from the previous binary of this process, or nil on a cold start. Call it before opening
// files or starting processes.
//
// If the handoff cannot be read, Inherit closes all inherited descriptors, which makes the guardians stop their
// daemons. It then returns a Handoff whose Err method gives the reason, and the node starts cold.
func Inherit() *Handoff {
	text, ok := os.LookupEnv(handoffEnv)
	if !ok {
		return nil
	}

	os.Unsetenv(handoffEnv) // never fails; child processes must not inherit it
	pid, number, _ := strings.Cut(text, ":")
	if pid != strconv.Itoa(os.Getpid()) {
		return nil
	}

	// The binary was executed as /proc/self/fd/N, so the kernel has named the process "N". Restore the name.
	os.WriteFile("/proc/self/comm", []byte(filepath.Base(os.Args[0])), 0) // cosmetic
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

	installedPath = cmp.Or(h.Installed, installedPath)
	return h
}

// setCloseOnExec sets or clears FD_CLOEXEC on fds.
func setCloseOnExec(fds []int, on bool) error {
	flag := 0
	if on {
		flag = unix.FD_CLOEXEC
	}
	for _, fd := range fds {
		if _, err := unix.FcntlInt(uintptr(fd), unix.F_SETFD, flag); err != nil {
			return fmt.Errorf("set close-on-exec on descriptor %d: %w", fd, err)
		}
	}
	return nil
}

// closeInherited closes every descriptor above 2 that lacks FD_CLOEXEC. Go sets that flag on everything it opens, so
// these must be inherited.
func closeInherited() {
	entries, _ := os.ReadDir("/proc/self/fd") // without /proc they stay open, and the guardians' deadlines still apply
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

// Exec replaces the process with the binary given to SetNext. If that fails, it re-executes the running binary. It
// returns only if both fail, after closing all descriptors; the guardians then treat the node as dead.
func (h *Handoff) Exec() error {
	defer h.Close()
	defer h.next.Close()
	err := h.exec(h.next.path())
	// The new binary has already run for the probes, so this is very unlikely. Fall back to the running binary.
	h.ExecError = err.Error()
	h.ConfigFiles = h.fallbackFiles
	return fmt.Errorf("execute new binary: %w", errors.Join(err, h.exec("/proc/self/exe")))
}

func (h *Handoff) exec(path string) error {
	fd, err := h.writeMemfd()
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	env := append(os.Environ(), fmt.Sprintf("%s=%d:%d", handoffEnv, os.Getpid(), fd))
	fds := append(h.fds(), fd)
	syscall.ForkLock.Lock() // a child forked now would inherit all these descriptors
	defer syscall.ForkLock.Unlock()
	if err = setCloseOnExec(fds, false); err == nil {
		err = capability.WithGranted(func() error { return syscall.Exec(path, os.Args, env) })
	}
	return errors.Join(fmt.Errorf("%s: %w", path, err), setCloseOnExec(fds, true))
}

// TakeMule takes ownership of the socket of the named mule. It returns nil if there is none.
func (h *Handoff) TakeMule(name string) *os.File {
	fd := h.Mules[name]
	delete(h.Mules, name)
	return TakeFile(&fd, "mule")
}

// SetNext records the binary that Exec runs. current holds the configuration files of the running binary, by path; they
// are passed on instead of the new ones if Exec has to fall back to the running binary.
func (h *Handoff) SetNext(next *Binary, current map[string][]byte) {
	h.next = next
	h.ConfigFiles = next.configFiles
	h.fallbackFiles = current
	h.Installed = installedPath
}

// Err returns the reason why Inherit could not read the handoff, or nil. If it is not nil, all other fields are zero.
func (h *Handoff) Err() error { return h.readErr }
