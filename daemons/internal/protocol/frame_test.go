package protocol

import (
	"bytes"
	"encoding/binary"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// sampleMessages returns at least one message of each kind.
func sampleMessages() []Message {
	r := clock.Reading{Boot: 5 * time.Hour, Mono: 4 * time.Hour, Raw: 3 * time.Hour}
	return []Message{
		{Kind: KindAssign, Assignment: Assignment{
			Spec: Spec{
				Legion: "blue", Epoch: 1<<63 + 5, Node: "n1", Incarnation: 9, Inherited: "digest", WorkDir: "/srv/current", EpochDir: "/srv/1",
				Daemons: []Daemon{
					{Name: "a", Command: "sleep 5", StopSignal: syscall.SIGINT, StopGrace: time.Second, Isolate: IsolateOn},
					{Name: "b", Command: "x", Pidfile: "/run/x", Freq: 3},
				},
				Program:   Program{Path: "/bin/x", Args: []string{"x", ""}, Group: NewForegroundGroup},
				LordHooks: []string{"one"}, UnlordHooks: []string{"two", ""}, HookTimeout: time.Minute,
				Timing: Timing{
					Lease: 8 * time.Second, Soft: 4500 * time.Millisecond, Kill: 4 * time.Second,
					Grace: 300 * time.Millisecond, StopGrace: 2 * time.Second, Wait: 8200 * time.Millisecond,
				},
				Since: r, Ticket: []byte{0, 255}, Voters: []string{"10.0.0.1:7400"}, Env: []string{"A=b"},
			},
			Token: "t", Cgroup: "/sys/fs/cgroup/x", StateFile: "/var/x", Unlord: HookResults{"", ExitSuccess},
		}},
		{Kind: KindExtend, Epoch: 7, Since: r},
		{Kind: KindStop, Grace: -time.Second},
		{Kind: KindAbort},
		{Kind: KindKilled, DaemonIndex: 2, Grace: time.Second},
		{Kind: KindLordHookFailed, Count: 2, Text: "exit status 1"},
		{Kind: KindVoters, Voters: []string{"a:1", "b:2"}},
		{Kind: KindVoters},
		{Kind: KindState, DaemonIndex: 3, Report: DaemonReport{State: Running, PID: 77, Restarts: 2, LastExit: "signal: killed", Isolated: true, Dir: "/srv/1"}},
		{Kind: KindLine, Source: "a", Stream: "stderr", Text: "x\x00\xff"},
		{Kind: KindDropped, Count: 12},
		{Kind: KindLog, Source: "a", Text: "b", Warn: true},
		{Kind: KindShuttingDown, Reason: deadline.NodeDied},
		{Kind: KindDown, Result: GuardianResult{HookFailed: true}},
		{Kind: KindJob, JobID: 1 << 63, Job: Job{Name: "a", Command: "b c", Env: []string{"D=e"}, Timeout: time.Minute, Linger: 1}},
		{Kind: KindJobStop, JobID: 3},
		{Kind: KindJob, JobID: 3, Job: Job{Env: []string{"D=e"}, BackgroundTimeout: time.Hour, RequireWorkDir: true}},
		{Kind: KindStuck, Stuck: []string{"stat (pid 12)"}},
		{Kind: KindJobBackground, JobID: 3, Background: []string{"sleep (pid 12)"}},
		{Kind: KindJobExited, JobID: 3, JobResult: JobResult{TimedOut: true, Overdue: []string{"sleep (pid 12)"}}},
		{Kind: KindJobExited, JobID: 3, Source: "a", Text: JobInterrupted, JobResult: JobResult{Code: -1, Signal: syscall.SIGTERM, TimedOut: true, Duration: time.Second, Tail: []string{"x", ""}}},
		{Kind: KindRestart, DaemonIndex: 2},
		{Kind: KindSignal, Signal: syscall.SIGINT, Stops: true},
		{Kind: KindProgramExited, ProgramResult: ProgramResult{Started: true, Status: 7 << 8, Error: "a", Shutdown: deadline.Expired, Remaining: "b", Killed: true}},
		{Kind: KindSignalAllOnStop},
		{Kind: KindStopOnExit},
		{Kind: KindUrgent, DaemonIndex: 2},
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
	for _, b := range stream { // one byte at a time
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
			t.Fatalf("parsed %d messages, want %d", len(got), len(want))
		}
		if diff := cmp.Diff(want[i], got[i], compareMessages); diff != "" {
			if want[i].Kind != KindAssign {
				t.Errorf("message %d: -want +got\n%s", i, diff)
			}
		}
	}

	if diff := cmp.Diff(want[0].Assignment, got[0].Assignment, compareMessages); diff != "" {
		t.Errorf("assignment: -want +got\n%s", diff)
	}
}

func TestFrameParserRejectsMalformedFrames(t *testing.T) {
	good, err := AppendFrame(nil, &Message{Kind: KindExtend, Epoch: 7, Since: clock.Reading{Boot: time.Hour, Mono: time.Hour, Raw: time.Hour}})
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
		"another version":     change(4, 9),
		"unknown kind":        change(5, 99),
		"too long":            {0xff, 0xff, 0xff, 0xff},
		"no kind":             {0, 0, 0, 1, Version},
		"bytes left over":     longer,
		"count exceeds input": {0, 0, 0, 9, Version, byte(KindVoters), 0xff, 0xff, 0xff, 0xff, 0x0f, 0, 0},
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
		t.Errorf("AppendFrame of an oversized message = %v with %d bytes, want an error and the input unchanged", err, len(b))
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
			t.Fatalf("re-encode parsed message: %v", err)
		}

		m2, err := parseMessage(again[frameHeaderSize:])
		if err != nil {
			t.Fatalf("parse re-encoded message: %v", err)
		}
		if diff := cmp.Diff(m, m2, compareMessages); diff != "" {
			t.Fatalf("-first +second\n%s", diff)
		}
	})
}

// A stream parses to the same messages however it is chunked, and a length prefix causes no allocation before the data
// has arrived.
func FuzzFrameParser(f *testing.F) {
	var stream []byte
	for _, m := range sampleMessages() {
		stream, _ = AppendFrame(stream, &m)
	}
	f.Add(stream, uint(7))
	f.Add([]byte{0, 0x10, 0, 0, Version}, uint(1))

	f.Fuzz(func(t *testing.T, stream []byte, piece uint) {
		take := func(in *FrameParser, all []Message) ([]Message, error) {
			for {
				m, ok, err := in.Next()
				if !ok || err != nil {
					return all, err
				}
				all = append(all, m)
			}
		}

		want, wantErr := take(&FrameParser{Buf: bytes.Clone(stream)}, nil)
		var got []Message
		var err error
		in, size := &FrameParser{}, int(piece%1000)+1
		for at := 0; at < len(stream) && err == nil; at += size {
			in.Buf = append(in.Buf, stream[at:min(at+size, len(stream))]...)
			got, err = take(in, got)
		}

		if (err == nil) != (wantErr == nil) {
			t.Fatalf("in pieces of %d: %v, at once: %v", size, err, wantErr)
		}
		if diff := cmp.Diff(want, got, compareMessages); diff != "" {
			t.Fatalf("in pieces of %d: -at once +in pieces\n%s", size, diff)
		}
	})
}

func TestRestartFrameMatchesGolden(t *testing.T) {
	got, err := AppendFrame(nil, &Message{Kind: KindRestart, DaemonIndex: 2})
	if want := []byte{0, 0, 0, 3, 1, 15, 4}; err != nil || !bytes.Equal(got, want) {
		t.Errorf("frame = %x, %v, want %x", got, err, want)
	}
}
