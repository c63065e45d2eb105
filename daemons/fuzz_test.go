package daemons

import (
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
)

// A state file determines what is killed at the next start. Any file that is accepted must have a usable token and must
// survive a round trip.
func FuzzStateFile(f *testing.F) {
	f.Add([]byte(`{"token":"0123456789abcdef","pid":12,"start_time":3,"legion":"blue","epoch":7,"cgroup":"/sys/fs/cgroup/` + proc.CgroupPrefix + `1","unlord_hooks":["true"],"shutdown_timeout":5}`))
	f.Add([]byte(`{"token":"0123456789abcdef"}{}`))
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
			t.Fatalf("%q was accepted with the invalid token %q", b, n.Token)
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

func FuzzParseHandoffState(f *testing.F) {
	c := Spec{Legion: "blue", Epoch: 7, Daemons: []Daemon{{Name: "d", Command: "sleep 1"}}, Env: []string{"A=b"}}
	g := newHandle(c, startOptions{}, slog.New(slog.DiscardHandler))
	g.bufferLine(protocol.Message{Kind: protocol.KindLine, Source: "d", Text: "a line"})
	g.handoff.unparsed, g.handoff.unsent = []byte("rest"), []byte("unsent")
	state, err := g.encodeHandoffState()
	if err != nil {
		f.Fatal(err)
	}

	f.Add(state)
	g.spec.Daemons[0].ProcAttr = ProcAttr{Dir: "/x", Credential: &syscall.Credential{Uid: 1}}
	if state, err = g.encodeHandoffState(); err != nil {
		f.Fatal(err)
	}

	f.Add(state)
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := parseHandoffState(b)
		if err != nil {
			return
		}

		c := protocol.Codec{Buf: []byte{protocol.Version}}
		e.transcode(&c)
		again, err := parseHandoffState(c.Buf)
		if err != nil || len(again.status) != len(e.status) || again.pid != e.pid || again.since != e.since {
			t.Fatalf("read again: %+v, %v; want %+v", again, err, e)
		}
	})
}
