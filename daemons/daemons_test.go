package daemons

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/internal/clock"
)

func TestRestartDelayDoublesUpToMaxWithJitter(t *testing.T) {
	for name, tt := range map[string]struct {
		failures int
		jitter   float64
		want     time.Duration
	}{
		"first":             {0, 0.5, 200 * time.Millisecond},
		"doubles":           {3, 0.5, 1600 * time.Millisecond},
		"20 % less":         {0, 0, 160 * time.Millisecond},
		"20 % more":         {1, 1, 480 * time.Millisecond},
		"last step":         {7, 0.5, 25600 * time.Millisecond},
		"most":              {8, 0.5, 30 * time.Second},
		"never overflows":   {1 << 40, 0.5, 30 * time.Second},
		"nonsense is first": {-1, 0.5, 200 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			if got := RestartDelay(tt.failures, tt.jitter).Round(time.Millisecond); got != tt.want {
				t.Errorf("backoff(%d, %v) = %v, want %v", tt.failures, tt.jitter, got, tt.want)
			}
		})
	}
}

func TestCommandArgvUsesShellOnlyWhenNeeded(t *testing.T) {
	find := func(name string) string {
		if name == "memcached" || name == "echo" {
			return "/usr/bin/" + name
		}
		if strings.HasPrefix(name, "/opt/") {
			return name
		}
		return ""
	}
	for line, want := range map[string][]string{
		"memcached -p 11211":                {"/usr/bin/memcached", "memcached", "-p", "11211"},
		"  memcached\t-v ":                  {"/usr/bin/memcached", "memcached", "-v"},
		"/opt/x --a=b":                      {"/opt/x", "/opt/x", "--a=b"},
		"memcached -p $PORT":                {"/bin/sh", "sh", "-c", "exec memcached -p $PORT"},
		`memcached -p "1 2"`:                {"/bin/sh", "sh", "-c", `exec memcached -p "1 2"`},
		"memcached >/tmp/x 2>&1":            {"/bin/sh", "sh", "-c", "exec memcached >/tmp/x 2>&1"},
		"memcached; true":                   {"/bin/sh", "sh", "-c", "memcached; true"},
		"memcached &":                       {"/bin/sh", "sh", "-c", "memcached &"},
		"memcached | cat":                   {"/bin/sh", "sh", "-c", "memcached | cat"},
		"memcached -p $(cat /etc/port)":     {"/bin/sh", "sh", "-c", "memcached -p $(cat /etc/port)"},
		"exec memcached -u nobody":          {"/bin/sh", "sh", "-c", "exec memcached -u nobody"},
		"PORT=1 memcached":                  {"/bin/sh", "sh", "-c", "PORT=1 memcached"},
		"cd /srv":                           {"/bin/sh", "sh", "-c", "cd /srv"},
		"no-such-program -x":                {"/bin/sh", "sh", "-c", "no-such-program -x"},
		"echo one\necho two":                {"/bin/sh", "sh", "-c", "echo one\necho two"},
		"while :; do memcached; done":       {"/bin/sh", "sh", "-c", "while :; do memcached; done"},
		`echo "a;b"`:                        {"/bin/sh", "sh", "-c", `echo "a;b"`},
		"memcached -s ~/sock # the comment": {"/bin/sh", "sh", "-c", "exec memcached -s ~/sock # the comment"},
	} {
		t.Run(line, func(t *testing.T) {
			path, args := commandArgv(line, find)
			if diff := cmp.Diff(want, append([]string{path}, args...)); diff != "" {
				t.Errorf("argv(%q): -want +got\n%s", line, diff)
			}
		})
	}
}

func TestLookPathFindsOnlyExecutableFiles(t *testing.T) {
	dir := t.TempDir()
	os.WriteFile(filepath.Join(dir, "yes"), nil, 0o755)
	os.WriteFile(filepath.Join(dir, "no"), nil, 0o644)
	os.Mkdir(filepath.Join(dir, "dir"), 0o755)
	for name, want := range map[string]string{
		"yes": filepath.Join(dir, "yes"), "no": "", "dir": "", "nothing": "", "": "",
		filepath.Join(dir, "yes"): filepath.Join(dir, "yes"), filepath.Join(dir, "no"): "",
	} {
		if got := lookPath(name, ":/nonexistent:"+dir); got != want {
			t.Errorf("findProgram(%q) = %q, want %q", name, got, want)
		}
	}
}

func TestInheritableEnvDropsSecretsAndSystemdVariables(t *testing.T) {
	got := inheritableEnv([]string{
		"PATH=/bin", "COHORT_EPOCH=3", "COHORT_NODE=x", "COHORT_GUARDIAN=y", "COHORT_CLUSTER_SECRET=s", "COHORT_API_TOKEN=t",
		"COHORT_COLOUR=blue", "NOTIFY_SOCKET=/run/x", "LISTEN_FDS=1", "WATCHDOG_USEC=1", "MY_SECRET=kept", "EMPTY=",
	})
	want := []string{"PATH=/bin", "COHORT_COLOUR=blue", "MY_SECRET=kept", "EMPTY="}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("inherit: -want +got\n%s", diff)
	}
}

// at is a moment on clocks that all agree.
func at(d time.Duration) clock.Reading { return clock.Reading{Boot: d, Mono: d, Raw: d} }

func TestParseStat(t *testing.T) {
	line := "42 (a) Z 1 (b) S 7 42 41 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 123456 9 9 9"
	want := Process{PID: 42, PPID: 7, Session: 41, State: 'S', Threads: 1, StartTime: 123456}
	if got, err := parseStat(42, []byte(line)); err != nil || got != want {
		t.Errorf("parseStat(%q) = %+v, %v; want %+v", line, got, err, want)
	}
	for _, bad := range []string{"", "42 (x) S", "42 (x) S a b c 0 0 0 0 0 0 0 0 0 0 0 0 0 0 0 d"} {
		if p, err := parseStat(42, []byte(bad)); err == nil {
			t.Errorf("parseStat(%q) = %+v, want an error", bad, p)
		}
	}
}

func TestFindOwnCgroup(t *testing.T) {
	for name, tt := range map[string]struct{ mountinfo, cgroup, want string }{
		"plain":         {"31 23 0:28 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw\n", "0::/system.slice/cohort.service\n", "/sys/fs/cgroup/system.slice/cohort.service"},
		"hybrid":        {"31 23 0:28 / /sys/fs/cgroup rw - tmpfs tmpfs rw\n42 31 0:39 / /sys/fs/cgroup/unified rw,relatime shared:4 - cgroup2 cgroup2 rw\n", "3:cpu:/x\n0::/\n", "/sys/fs/cgroup/unified"},
		"only v1":       {"32 31 0:29 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n", "1:cpu:/\n", ""},
		"part of it":    {"31 23 0:28 /docker/abc /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n", "0::/docker/abc/x\n", "/sys/fs/cgroup/x"},
		"another part":  {"31 23 0:28 /docker/ab /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n", "0::/docker/abc\n", ""},
		"space in path": {`31 23 0:28 / /mnt/c\040g rw - cgroup2 cgroup2 rw` + "\n", "0::/\n", "/mnt/c g"},
		"nothing":       {"", "", ""},
	} {
		t.Run(name, func(t *testing.T) {
			if got := findOwnCgroup(tt.mountinfo, tt.cgroup); got != tt.want {
				t.Errorf("ownCgroup = %q, want %q", got, tt.want)
			}
		})
	}
}

func TestOutputPipeSplitsLines(t *testing.T) {
	long := strings.Repeat("x", maxLineBytes)
	for name, tt := range map[string]struct {
		reads []string
		want  []string
	}{
		"lines":                    {[]string{"one\ntwo\n"}, []string{"one", "two"}},
		"in pieces":                {[]string{"o", "ne\nt", "wo\n"}, []string{"one", "two"}},
		"no end":                   {[]string{"one\ntwo"}, []string{"one", "two"}},
		"empty lines":              {[]string{"\n\n"}, []string{"", ""}},
		"carriage return":          {[]string{"one\r\n"}, []string{"one"}},
		"as long as may be":        {[]string{long + "\nb\n"}, []string{long, "b"}},
		"too long is cut":          {[]string{long + "y\nb\n"}, []string{long, "y", "b"}},
		"too long, in pieces":      {[]string{long[:maxLineBytes-1], "xy", "\n"}, []string{long, "y"}},
		"nothing":                  {[]string{""}, nil},
		"twice as long as may be":  {[]string{long + long + "\n"}, []string{long, long}},
		"bytes that are not UTF-8": {[]string{"\xff\x00\n"}, []string{"\xff\x00"}},
	} {
		t.Run(name, func(t *testing.T) {
			var got []string
			keep := func(_, _ string, text []byte) { got = append(got, string(text)) }
			tap := &outputPipe{}
			for _, r := range tt.reads {
				tap.splitLines([]byte(r), keep)
			}
			tap.flushPartial(keep)
			if !slices.Equal(got, tt.want) {
				t.Errorf("%q gives %d lines %.80q, want %d %.80q", name, len(got), got, len(tt.want), tt.want)
			}
		})
	}
}

func TestLineRingKeepsLastLines(t *testing.T) {
	r := new(lineRing)
	if got := r.last(5); len(got) != 0 {
		t.Errorf("an empty ring has %q", got)
	}
	for i := range 2*maxBufferedLines + 3 {
		r.add(string(rune('a' + i%26)))
	}
	if got, want := strings.Join(r.last(3), ""), string([]byte{'a' + (2*maxBufferedLines)%26, 'a' + (2*maxBufferedLines+1)%26, 'a' + (2*maxBufferedLines+2)%26}); got != want {
		t.Errorf("last(3) = %q, want %q", got, want)
	}
	if got := len(r.last(1 << 20)); got != maxBufferedLines {
		t.Errorf("it keeps %d lines, want %d", got, maxBufferedLines)
	}
}

func TestPidfileReadAndRemoveRejectUnsafeFiles(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "pid")
	for text, want := range map[string]int{"123\n": 123, " 77 x": 77, "1\n": 0, "-4": 0, "": 0, "abc": 0, "99999999999999999999": 0} {
		os.WriteFile(path, []byte(text), 0o600)
		pid, err := ReadPidfile(path)
		if pid != want || (err == nil) != (want != 0) {
			t.Errorf("readPidfile(%q) = %d, %v; want %d", text, pid, err, want)
		}
	}
	os.WriteFile(path, []byte("5"), 0o600)
	if err := RemovePidfile(path, 6); err == nil {
		t.Error("a pidfile that has changed since it was read was removed")
	}
	if err := RemovePidfile(path, 5); err != nil {
		t.Error(err)
	}
	if err := RemovePidfile(path, 5); err != nil {
		t.Errorf("removing a pidfile that is gone: %v", err)
	}
	target := filepath.Join(dir, "target")
	os.WriteFile(target, []byte("7"), 0o600)
	os.Symlink(target, path)
	if pid, err := ReadPidfile(path); err == nil {
		t.Errorf("readPidfile followed a link to %d", pid)
	}
	os.Remove(path)
	if err := unix.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := ReadPidfile(path); !errors.Is(err, ErrNotPidfile) { // and does not hang
		t.Errorf("readPidfile of a fifo: %v, want %v", err, ErrNotPidfile)
	}
	if err := RemovePidfile(path, 7); err == nil {
		t.Error("a fifo was removed")
	}
}

func TestExecPermitRoundTripAndExpiry(t *testing.T) {
	p := execPermit{since: clock.Reading{Boot: 1, Mono: 2, Raw: 3}, maxAge: -1, oomScoreAdj: -900, nice: -10, keepOOM: true}
	if got := decodeExecPermit(p.encode()); got != p {
		t.Errorf("decodePass(encode(%+v)) = %+v", p, got)
	}
	if p.expired(at(time.Hour)) {
		t.Error("without a limit it is never too late")
	}
	p = execPermit{since: at(time.Second), maxAge: time.Second}
	if p.expired(at(2*time.Second)) || !p.expired(at(2*time.Second+1)) {
		t.Error("the limit is not where it should be")
	}
}

// sampleMessages is one of each kind.
func sampleMessages() []Message {
	r := clock.Reading{Boot: 5 * time.Hour, Mono: 4 * time.Hour, Raw: 3 * time.Hour}
	return []Message{
		{Kind: KindAssign, Assignment: Assignment{
			Spec: Charge{
				Legion: "blue", Epoch: 1<<63 + 5, Node: "n1", Boot: 9,
				Daemons: []Daemon{
					{Name: "a", Command: "sleep 5", StopSignal: syscall.SIGINT, StopGrace: time.Second, Isolate: IsolateOn},
					{Name: "b", Command: "x", Pidfile: "/run/x", Freq: 3},
				},
				LordHooks: []string{"one"}, UnlordHooks: []string{"two", ""}, HookTimeout: time.Minute,
				Timing: testTiming, Since: r, Ticket: []byte{0, 255}, Voters: []string{"10.0.0.1:7400"}, Env: []string{"A=b"},
			},
			Token: "t", Cgroup: "/sys/fs/cgroup/x", StateFile: "/var/x", UnlordOnly: true,
		}},
		{Kind: KindExtend, Epoch: 7, Since: r},
		{Kind: KindStop, Grace: -time.Second},
		{Kind: KindAbort},
		{Kind: KindVoters, Voters: []string{"a:1", "b:2"}},
		{Kind: KindVoters},
		{Kind: KindState, DaemonIndex: 3, Report: DaemonReport{State: Running, PID: 77, Restarts: 2, LastExit: "signal: killed", Isolated: true}},
		{Kind: KindLine, Source: "a", Stream: "stderr", Text: "x\x00\xff"},
		{Kind: KindDropped, Count: 12},
		{Kind: KindLog, Source: "a", Text: "b", Warn: true},
		{Kind: KindShuttingDown, Reason: deadline.Orphan},
		{Kind: KindDown, Result: End{HookFailed: true}},
		{Kind: KindJob, JobID: 1 << 63, Job: Job{Name: "a", Command: "b c", Env: []string{"D=e"}, Limit: time.Minute}},
		{Kind: KindJobStop, JobID: 3},
		{Kind: KindJobExited, JobID: 3, Source: "a", Text: JobInterrupted, JobResult: Outcome{Code: -1, Signal: syscall.SIGTERM, Limited: true, Took: time.Second, Tail: []string{"x", ""}}},
	}
}

var compareMessages = cmp.AllowUnexported(Message{}, Assignment{}, DaemonReport{})

func TestMessagesRoundTrip(t *testing.T) {
	var stream []byte
	for _, m := range sampleMessages() {
		var err error
		if stream, err = AppendFrame(stream, &m); err != nil {
			t.Fatal(err)
		}
	}
	var in FrameParser
	var got []Message
	for _, b := range stream { // in the smallest pieces there are
		in.Buf = append(in.Buf, b)
		m, ok, err := in.Next()
		if err != nil {
			t.Fatal(err)
		}
		if ok {
			got = append(got, m)
		}
	}
	want := sampleMessages()
	for i := range want {
		if i >= len(got) {
			t.Fatalf("%d messages came, want %d", len(got), len(want))
		}
		if diff := cmp.Diff(want[i], got[i], compareMessages); diff != "" {
			if want[i].Kind != KindAssign {
				t.Errorf("message %d: -want +got\n%s", i, diff)
			}
		}
	}
	if diff := cmp.Diff(want[0].Assignment, got[0].Assignment, compareMessages); diff != "" {
		t.Errorf("charge: -want +got\n%s", diff)
	}
}

func TestFrameParserRejectsMalformedFrames(t *testing.T) {
	good, err := AppendFrame(nil, &Message{Kind: KindExtend, Epoch: 7, Since: at(time.Hour)})
	if err != nil {
		t.Fatal(err)
	}
	change := func(i int, b byte) []byte {
		out := bytes.Clone(good)
		out[i] = b
		return out
	}
	longer := append(bytes.Clone(good), 0)
	binary.BigEndian.PutUint32(longer, uint32(len(longer)-frameHeaderSize))
	for name, b := range map[string][]byte{
		"another version":  change(4, 9),
		"unknown kind":     change(5, 99),
		"too long":         {0xff, 0xff, 0xff, 0xff},
		"no kind":          {0, 0, 0, 1, Version},
		"bytes left over":  longer,
		"count of daemons": {0, 0, 0, 9, Version, byte(KindVoters), 0xff, 0xff, 0xff, 0xff, 0x0f, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			in := FrameParser{Buf: b}
			if m, ok, err := in.Next(); err == nil {
				t.Errorf("next(%x) = %+v, %v, want an error", b, m, ok)
			}
		})
	}
	big := Message{Kind: KindLine, Text: strings.Repeat("x", MaxFrameSize)}
	if b, err := AppendFrame([]byte("kept"), &big); err == nil || string(b) != "kept" {
		t.Errorf("a message that is too long: %v, and %d bytes", err, len(b))
	}
}

func FuzzParseMessage(f *testing.F) {
	for _, m := range sampleMessages() {
		b, err := AppendFrame(nil, &m)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b[frameHeaderSize:])
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := parseMessage(b)
		if err != nil {
			return
		}
		again, err := AppendFrame(nil, &m)
		if err != nil {
			t.Fatalf("what was read cannot be written: %v", err)
		}
		m2, err := parseMessage(again[frameHeaderSize:])
		if err != nil {
			t.Fatalf("what was written cannot be read: %v", err)
		}
		if diff := cmp.Diff(m, m2, compareMessages); diff != "" {
			t.Fatalf("-first +second\n%s", diff)
		}
	})
}

// Voter is a cluster port that answers tickets.
type Voter struct {
	Addr     string
	Tickets  chan []byte
	Requests atomic.Int64
	reply    func(n int64) string // to the n-th ticket, from 1; empty: the connection is closed without
}

func NewVoter(t *testing.T, reply func(n int64) string) *Voter {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	v := &Voter{Addr: l.Addr().String(), Tickets: make(chan []byte, 1000), reply: reply}
	done := make(chan struct{})
	t.Cleanup(func() { l.Close(); <-done })
	go func() {
		defer close(done)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			v.serve(c)
		}
	}()
	return v
}

func (v *Voter) serve(c net.Conn) {
	defer c.Close()
	c.SetDeadline(time.Now().Add(5 * time.Second))
	var header [3]byte
	if _, err := io.ReadFull(c, header[:]); err != nil || header[0] != 'T' {
		return
	}
	payload := make([]byte, binary.BigEndian.Uint16(header[1:]))
	if _, err := io.ReadFull(c, payload); err != nil {
		return
	}
	text := v.reply(v.Requests.Add(1))
	v.Tickets <- payload
	if text != "" {
		c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(text))), text...))
	}
}

func TestBroadcastTicket(t *testing.T) {
	t.Run("repeated until applied", func(t *testing.T) {
		t.Parallel()
		later := NewVoter(t, func(n int64) string { return []string{"", "later", "L", "applied"}[min(n, 4)-1] })
		if !broadcastTicket(t.Context(), []string{"127.0.0.1:1", later.Addr}, []byte("ticket")) {
			t.Error("the ticket was not applied")
		}
		if n := later.Requests.Load(); n != 4 {
			t.Errorf("the voter was asked %d times, want 4", n)
		}
		if got := <-later.Tickets; string(got) != "ticket" {
			t.Errorf("the voter got %q", got)
		}
	})
	t.Run("a silent voter holds up nobody", func(t *testing.T) {
		t.Parallel()
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		good := NewVoter(t, func(int64) string { return "A" })
		startedAt := time.Now()
		if !broadcastTicket(t.Context(), []string{l.Addr().String(), good.Addr}, []byte("ticket")) || time.Since(startedAt) > ticketReplyTimeout {
			t.Errorf("applied only after %v", time.Since(startedAt))
		}
	})
	t.Run("ends with its time", func(t *testing.T) {
		t.Parallel()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		refuses := NewVoter(t, func(n int64) string {
			if n >= 2 {
				cancel()
			}
			return "R"
		})
		if broadcastTicket(ctx, []string{refuses.Addr}, []byte("ticket")) {
			t.Error("a refused ticket counts as applied")
		}
		if n := refuses.Requests.Load(); n < 2 {
			t.Errorf("asked %d times, want it repeated", n)
		}
	})
	if broadcastTicket(t.Context(), nil, []byte("ticket")) {
		t.Error("applied by nobody")
	}
}

func TestStateNames(t *testing.T) {
	b, err := Running.MarshalText()
	if string(b) != "running" || err != nil || State(99).String() != "unknown" || deadline.Reason(99).String() != "unknown" {
		t.Errorf("Running is %q, %v; State(99) is %q", b, err, State(99))
	}
}

// Memory and time are those of the whole tree: what a child has used counts when it was waited for.
func TestUsageIncludesReapedChildren(t *testing.T) {
	resident, before := Usage(os.Getpid())
	if resident < 1<<20 {
		t.Errorf("this process has %d bytes of memory", resident)
	}
	var used time.Duration
	gone := 0
	for used < 10*clockTick { // however fast the machine is
		cmd := exec.Command("sh", "-c", "i=0; while [ $i -lt 100000 ]; do i=$((i+1)); done")
		if err := cmd.Run(); err != nil {
			t.Fatal(err)
		}
		used, gone = used+cmd.ProcessState.UserTime(), cmd.Process.Pid
	}
	if _, after := Usage(os.Getpid()); after-before < used-5*clockTick { // each of the numbers is cut to whole ticks
		t.Errorf("children have used %v, and the tree %v more than before", used, after-before)
	}
	if resident, cpu := Usage(gone); resident != 0 || cpu != 0 {
		t.Errorf("a process that is gone uses %d bytes and %v", resident, cpu)
	}
}

// Each end of a daemon counts once, also when it was started again before anybody looked.
func TestExitCountsRecordEachExitOnce(t *testing.T) {
	var e Exits
	last := Status{State: Starting}
	for _, now := range []Status{
		{State: Running},
		{State: Backoff, LastExit: "exit status 1"},
		{State: Starting, Restarts: 1, LastExit: "exit status 1"},
		{State: Running, Restarts: 1, LastExit: "exit status 1"},
		{State: Running, Restarts: 3, LastExit: "signal: killed"},
		{State: Stopping, Restarts: 3, LastExit: "signal: killed"},
		{State: Stopped, Restarts: 3, LastExit: "exit status 0"},
	} {
		e.record(last, now)
		last = now
	}
	if want := (Exits{Good: 1, Failed: 1, Killed: 2}); e != want {
		t.Errorf("counted were %+v, want %+v", e, want)
	}
}

func TestShellQuote(t *testing.T) {
	for word, want := range map[string]string{"/tmp/a-b_c.1": "/tmp/a-b_c.1", "a b": "'a b'", "it's": `'it'\''s'`, "": "''", "$x": "'$x'", "%": "'%'"} {
		if got := Quote(word); got != want {
			t.Errorf("Quote(%q) = %s, want %s", word, got, want)
		}
	}
}

// Of two programs with one brand both would be ended with the one.
func TestRlimitTagsAreDistinct(t *testing.T) {
	marks := []string{hookTag, initTag}
	for i := range MaxDaemons {
		marks = append(marks, newDaemonRunner(i, Daemon{}).tag())
	}
	seen := map[uint64]string{}
	for _, tag := range marks {
		b := rlimitTag("0123456789abcdef", tag)
		if other, taken := seen[b]; taken || b>>62 != 1 {
			t.Errorf("%s has the brand %x, as %q has", tag, b, other)
		}
		seen[b] = tag
	}
}

// testTiming is a lease that tests can wait for: after 3.5 s without a renewal daemons are asked to end, after 4 s they are killed,
// and after 6 s the kernel kills the guardian. What is left is for a machine that stands still.
var testTiming = Timing{
	Lease: 8 * time.Second, Soft: 4500 * time.Millisecond, Kill: 4 * time.Second,
	Grace: 300 * time.Millisecond, StopGrace: 2 * time.Second, Wait: 8200 * time.Millisecond,
}
