package upgrade

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/legion"
)

func sampleHandoff() *Handoff {
	now := clock.Reading{Boot: time.Hour, Mono: time.Minute, Raw: time.Second}
	return &Handoff{
		Version: "1.2.3", Count: 2, Node: "n1", ID: "00000000-0000-4000-8000-000000000001", Incarnation: 7<<32 | 9, Started: now, StopStarted: now, StopFinished: now,
		Keys: []cluster.RootKey{{Root: []byte("root"), Proof: []byte("proof")}}, Draining: true, ControlSeq: 4711, CacheSeq: 1 << 60, Peers: []string{"10.0.0.2:7400"},
		Legions: map[string]*legion.Handoff{
			"blue": {AnnounceSeq: 12, EndedEpoch: 3, Epoch: 1<<40 | 5, Timing: lord.Defaults(), RenewSeq: 99, LeaseStart: now, Present: []string{"n2"}, Announcements: []legion.ReceivedAnnouncement{{At: now, Sealed: []byte{0, 1, 255}}}},
			"red":  {EndedEpoch: 3},
		},
		Guardians: []Guardian{{State: []byte("\x00state\xff"), Control: 11}},
		Jobs:      []Guardian{{State: []byte("state"), Control: 12}},
		State:     map[string]json.RawMessage{"feature": json.RawMessage(`{"a":1}`)}, Streams: map[string]int{"large": 13},
		Lock: 5, Admin: 6, TCP: 7, UDP: 8, HTTP: map[string]int{":8080": 9, "/run/x.sock": 10},
	}
}

func TestHandoffRoundTripsThroughMemfd(t *testing.T) {
	h := sampleHandoff()
	fd, err := h.writeMemfd()
	if err != nil {
		t.Fatal(err)
	}
	if err := unix.Ftruncate(fd, 1); err == nil {
		t.Error("the sealed memfd can be truncated")
	}

	got, err := readMemfd(fd)
	if err != nil || !reflect.DeepEqual(got, h) {
		t.Errorf("readMemfd = %+v, %v; want %+v", got, err, h)
	}
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err == nil {
		t.Error("the memfd was left open: it holds secrets")
	}
	if got := h.fds(); !slices.Equal(got, []int{5, 6, 7, 8, 9, 10, 11, 12, 13}) {
		t.Errorf("fds = %v", got)
	}
}

func TestDecodeRejectsInvalidHandoff(t *testing.T) {
	valid, err := sampleHandoff().Encode()
	if err != nil {
		t.Fatal(err)
	}

	changed := bytes.Clone(valid)
	changed[len(changed)/2] ^= 1
	encoded := func(change func(*Handoff)) []byte {
		h := sampleHandoff()
		change(h)
		b, err := h.Encode()
		if err != nil {
			t.Fatal(err)
		}
		return b
	}

	for name, tt := range map[string]struct {
		b    []byte
		want string
	}{
		"nothing":         {nil, "missing handoff header"},
		"something else":  {[]byte("ELF and so on"), "missing handoff header"},
		"another format":  {append([]byte("cohort handoff 2"), valid[strings.IndexByte(string(valid), '\n'):]...), "format"},
		"header only":     {valid[:20], "truncated"},
		"half":            {valid[:len(valid)/2], "truncated"},
		"changed":         {changed, "corrupt"},
		"more":            {append(bytes.Clone(valid), ' '), "corrupt"},
		"standard input":  {encoded(func(h *Handoff) { h.Lock = 0; h.TCP = 1 }), "file descriptors"},
		"a file twice":    {encoded(func(h *Handoff) { h.Lock = h.UDP }), "file descriptors"},
		"a negative file": {encoded(func(h *Handoff) { h.Admin = -1 }), "file descriptors"},
		"no node ID":      {encoded(func(h *Handoff) { h.ID = "" }), "identity"},
		"no incarnation":  {encoded(func(h *Handoff) { h.Incarnation = 0 }), "identity"},
		"never renewed":   {encoded(func(h *Handoff) { h.Legions["blue"].RenewSeq = 0 }), "epoch"},
		"zero lease":      {encoded(func(h *Handoff) { h.Legions["blue"].Timing.Lease = 0 }), "epoch"},
		"nil legion":      {encoded(func(h *Handoff) { h.Legions["blue"] = nil }), "epoch"},
	} {
		if h, err := Decode(tt.b); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %+v, %v; want an error with %q", name, h, err, tt.want)
		}
	}
}

func TestReadMemfdRejectsUnsealedFile(t *testing.T) {
	b, err := sampleHandoff().Encode()
	if err != nil {
		t.Fatal(err)
	}

	for name, seals := range map[string]int{"no seals": 0, "it can grow": handoffSeals &^ unix.F_SEAL_GROW, "it can be written": handoffSeals &^ unix.F_SEAL_WRITE} {
		fd, err := unix.MemfdCreate("test", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := unix.Write(fd, b); err != nil {
			t.Fatal(err)
		}
		if _, err := unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, seals); err != nil {
			t.Fatal(err)
		}
		if _, err := readMemfd(fd); err == nil {
			t.Errorf("%s: readMemfd accepted it", name)
		}
	}

	plain, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	defer plain.Close()

	if _, err := readMemfd(int(plain.Fd())); err == nil {
		t.Error("readMemfd accepted a regular file")
	}
	if _, err := plain.Stat(); err != nil {
		t.Error("readMemfd closed a file that is not a memfd")
	}
	if _, err := readMemfd(-1); err == nil {
		t.Error("readMemfd accepted descriptor -1")
	}
}

// A COHORT_HANDOFF value meant for another process is ignored and removed from the environment.
func TestInheritIgnoresHandoffOfOtherProcess(t *testing.T) {
	t.Setenv(handoffEnv, "1:3")
	if h := Inherit(); h != nil {
		t.Errorf("Inherit = %+v, want nothing", h)
	}
	if _, there := os.LookupEnv(handoffEnv); there {
		t.Error("COHORT_HANDOFF is still set")
	}
	if h := Inherit(); h != nil {
		t.Errorf("Inherit = %+v without the variable", h)
	}
}

func FuzzDecodeHandoff(f *testing.F) {
	valid, err := sampleHandoff().Encode()
	if err != nil {
		f.Fatal(err)
	}

	_, text, _ := bytes.Cut(valid, []byte("\n"))
	f.Add(valid, false)
	f.Add(valid[:len(valid)/2], false)
	f.Add(text[sha256.Size:], true)

	f.Fuzz(func(t *testing.T, b []byte, framed bool) {
		if framed { // the fuzzer cannot guess the digest
			b = addHeader(b)
		}
		h, err := Decode(b)
		if err != nil {
			return
		}

		again, err := h.Encode()
		if err != nil {
			t.Fatal(err)
		}
		if got, err := Decode(again); err != nil || !reflect.DeepEqual(got.fds(), h.fds()) || got.Incarnation != h.Incarnation {
			t.Fatalf("read again %+v, %v; want %+v", got, err, h)
		}
	})
}

func TestRegisteredStateSurvivesHandoff(t *testing.T) {
	var logs, streamed bytes.Buffer
	log := slog.New(slog.NewTextHandler(&logs, nil))
	read := func(r io.Reader) error { _, err := streamed.ReadFrom(r); return err }
	write := func(w io.Writer) error { _, err := io.WriteString(w, "many keys"); return err }

	old, h := host.New(), &Handoff{}
	if got, ok := host.State(old, "small", func() []int { return []int{1, 2} }); ok || got != nil {
		t.Errorf("State = %v, %v on a cold start", got, ok)
	}

	host.State(old, "changed", func() []any { return []any{1, "text"} })
	old.Stream("large", read, write)
	old.Stream("removed", read, write)
	old.Stream("failing", read, func(io.Writer) error { return io.ErrShortWrite })
	old.Export(h, log)

	next := host.New()
	next.Inherit(h, log)
	if got, ok := host.State[[]int](next, "small", nil); !ok || !slices.Equal(got, []int{1, 2}) {
		t.Errorf("State = %v, %v; want 1 and 2", got, ok)
	}

	for _, name := range []string{"changed", "new"} {
		if got, ok := host.State[[]int](next, name, nil); ok || got != nil {
			t.Errorf("State(%s) = %v, %v; want nothing", name, got, ok)
		}
	}

	next.Stream("large", read, nil)
	next.Stream("failing", read, nil)
	if streamed.String() != "many keys" {
		t.Errorf("resumed from %q", &streamed)
	}
	if text := logs.String(); strings.Count(text, "\n") != 2 || !strings.Contains(text, "state=failing") || !strings.Contains(text, "state=changed") {
		t.Errorf("log:\n%s", text)
	}

	fd := h.Streams["removed"]
	h.DiscardState()
	if _, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err == nil {
		t.Error("the stream of a removed feature was left open")
	}
}

func TestCounterTotalsSurviveHandoff(t *testing.T) {
	type stats struct {
		Name     string
		FramesIn uint64
		Rejected struct{ BadMAC uint64 }
		Term     uint64        `counter:"replicated"`
		Elapsed  time.Duration `counter:"sum"`
	}

	one := stats{"a", 1, struct{ BadMAC uint64 }{2}, 3, 4}
	h, log := &Handoff{}, slog.New(slog.DiscardHandler)
	for n := uint64(1); n <= 3; n++ {
		node := host.New()
		node.Inherit(h, log)
		total := host.Counters(node, "port", func() stats { return one })
		list := host.Totals(node, "list", func() []stats { return []stats{{Name: "a"}, one} }, func(s stats) string { return s.Name })
		want := stats{"a", n, struct{ BadMAC uint64 }{2 * n}, 3, time.Duration(4 * n)}
		if total() != want || !slices.Equal(list(), []stats{{Name: "a"}, want}) {
			t.Errorf("binary %d: totals %v and %v, want %v", n, total(), list(), want)
		}
		if got, want := fmt.Sprint(node.CounterValues()), fmt.Sprintf("[{port.elapsed %d} {port.frames_in %d} {port.rejected.bad_mac %d} {port.term 3}]", 4*n, n, 2*n); got != want {
			t.Errorf("binary %d: counters %s, want %s", n, got, want)
		}
		node.Export(h, log)
	}

	var totals map[string]uint64
	if err := json.Unmarshal(h.State["counters"], &totals); err != nil {
		t.Fatal(err)
	}
	maps.DeleteFunc(totals, func(_ string, value uint64) bool { return value == 0 })
	testenv.GoldenJSON(t, "counters", totals)
}
