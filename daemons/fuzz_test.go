package daemons

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// A channel between a node and its guardian is taken apart alike, in whatever pieces it arrives, and what it
// announces makes neither of them set memory aside before it is there.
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

// A state file decides what is killed at the next start: what is taken for one has a mark that can be looked for, and
// says the same when it is written again.
func FuzzStateFile(f *testing.F) {
	f.Add([]byte(`{"Token":"0123456789abcdef","PID":12,"Start":3,"Legion":"blue","Epoch":7,"Leaf":"/sys/fs/cgroup/` + CgroupPrefix + `1","UnlordHooks":["true"],"EndsIn":5}`))
	f.Add([]byte(`{"Token":"0123456789abcdef"}{}`))
	f.Add([]byte(`null`))
	path := filepath.Join(f.TempDir(), "x"+stateFileSuffix)
	f.Fuzz(func(t *testing.T, b []byte) {
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		n, err := readStateFile(path)
		if err != nil {
			return
		}
		if len(n.Token) < 16 || strings.ContainsAny(n.Token, "/=\x00") {
			t.Fatalf("%q was taken with the mark %q", b, n.Token)
		}
		if err := n.write(path); err != nil {
			t.Fatal(err)
		}
		again, err := readStateFile(path)
		if len(n.UnlordHooks) == 0 {
			n.UnlordHooks = nil
		}
		if err != nil || !reflect.DeepEqual(again, n) {
			t.Fatalf("%q was read as %+v and then as %+v, %v", b, n, again, err)
		}
	})
}

// A pidfile is whatever a program, or somebody else, has written there: what comes out can be signalled and is
// never a group, this process's init or everybody.
func FuzzPidfile(f *testing.F) {
	for _, text := range []string{"123\n", "-1", "0", "1", " 99 \x00", "99999999999999999999", "+5", "0x10"} {
		f.Add([]byte(text))
	}
	path := filepath.Join(f.TempDir(), "pid")
	f.Fuzz(func(t *testing.T, b []byte) {
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		pid, err := ReadPidfile(path)
		if err == nil && (pid <= 1 || !bytes.Contains(b, []byte(strconv.Itoa(pid)))) {
			t.Errorf("readPidfile of %q = %d", b, pid)
		}
	})
}

// A process chooses its own name, which stands in the middle of its stat.
func FuzzParseStat(f *testing.F) {
	const rest = " S 12 34 56 0 -1 4194304 100 0 0 0 1 2 0 0 20 0 7 0 4711 0 0 18446744073709551615"
	f.Add("sh")
	f.Add(") R 1 1 1 1 1 1 1 1 1 1 1 1 1 1 1 1 1 1 1 1 (")
	f.Add("a b)")
	f.Fuzz(func(t *testing.T, name string) {
		if p, err := parseStat(9, []byte("9 ("+name+")"+rest)); err != nil || p != (Process{PID: 9, PPID: 12, Session: 56, Threads: 7, StartTime: 4711, State: 'S'}) {
			t.Errorf("a process called %q is read as %+v, %v", name, p, err)
		}
		_, _ = parseStat(9, []byte(name)) // must not panic
	})
}

// Output arrives in pieces of any size. Nothing of it is lost but line ends, and no line is longer than may be.
func FuzzSplitLines(f *testing.F) {
	f.Add([]byte("one\r\ntwo\n\nthree"), uint(3), uint(1))
	f.Add([]byte("xy\n"), uint(100), uint(maxLineBytes))
	f.Fuzz(func(t *testing.T, output []byte, piece, times uint) {
		output = bytes.Repeat(output, int(times%5000)+1)
		output = output[:min(len(output), 64<<10)]
		bare := func(b []byte) []byte {
			return bytes.ReplaceAll(bytes.ReplaceAll(b, []byte("\n"), nil), []byte("\r"), nil)
		}
		want, got := bare(output), []byte(nil)
		tap := &outputPipe{}
		keep := func(_, _ string, line []byte) {
			if len(line) > maxLineBytes {
				t.Fatalf("a line of %d bytes", len(line))
			}
			got = append(got, line...)
		}
		for size := int(piece%10000) + 1; len(output) > 0; output = output[min(size, len(output)):] {
			tap.splitLines(bytes.Clone(output[:min(size, len(output))]), keep)
		}
		tap.flushPartial(keep)
		if got = bare(got); !bytes.Equal(got, want) {
			t.Errorf("%d bytes of text came out as %d", len(want), len(got))
		}
	})
}

// Whoever writes the ini decides what is executed; a line that is split here is split as the shell would.
func FuzzCommandArgv(f *testing.F) {
	for _, line := range []string{"memcached -p 1", "a=b c", "sh -c 'x y'", "x;y", "x >&2", "\n", "x\\ y", "echo a\u00a0b", "exec 'a'"} {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		path, args := commandArgv(line, func(name string) string {
			if strings.Contains(name, "=") {
				return ""
			}
			return "/usr/bin/" + name
		})
		if len(args) == 0 || path == "" {
			t.Fatalf("argv(%q) = %q, %q", line, path, args)
		}
		if path != "/bin/sh" || args[0] != "sh" {
			if strings.ContainsAny(line, shellMetachars) || strings.Join(args, "") != strings.NewReplacer(" ", "", "\t", "").Replace(line) {
				t.Errorf("argv(%q) = %q, %q", line, path, args)
			}
		} else if len(args) == 3 && args[1] == "-c" && args[2] != line && args[2] != "exec "+line {
			t.Errorf("argv(%q) has the shell run %q", line, args[2])
		}
	})
}

func FuzzParseHandoffState(f *testing.F) {
	c := Charge{Legion: "blue", Epoch: 7, Daemons: []Daemon{{Name: "d", Command: "sleep 1"}}, Env: []string{"A=b"}}
	g := newHandle(c, startOptions{}, slog.New(slog.DiscardHandler))
	g.bufferLine(Message{Kind: KindLine, Source: "d", Text: "a line"})
	g.handoff.unparsed, g.handoff.unsent = []byte("rest"), []byte("unsent")
	state, err := g.encodeHandoffState()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(state)
	g.spec.Daemons[0].Manner = Manner{Dir: "/x", As: &syscall.Credential{Uid: 1}}
	if state, err = g.encodeHandoffState(); err != nil {
		f.Fatal(err)
	}
	f.Add(state)
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := parseHandoffState(b)
		if err != nil {
			return
		}
		c := Codec{Buf: []byte{procAttrStateVersion}}
		e.transcode(&c)
		again, err := parseHandoffState(c.Buf)
		if err != nil || len(again.status) != len(e.status) || again.pid != e.pid || again.since != e.since {
			t.Fatalf("read again: %+v, %v; want %+v", again, err, e)
		}
	})
}
