package legion

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/clock"
)

// A member with the secret chooses the clear text: whatever it is, what was read of it is told on alike.
func FuzzAnnouncement(f *testing.F) {
	f.Add(sample.encode())
	f.Add(announcement{scrollLen: maxScroll, digest: digest("long")}.encode())
	f.Add(bytes.Repeat([]byte{0xff}, announceSize))
	f.Fuzz(func(t *testing.T, clear []byte) {
		a, ok := decodeAnnouncement(clear)
		if !ok {
			return
		}
		again, ok := decodeAnnouncement(a.encode())
		if !bytes.Equal(a.scroll, again.scroll) {
			t.Fatalf("scroll %q became %q", a.scroll, again.scroll)
		}
		one, two := a, again
		one.scroll, two.scroll = nil, nil
		if !ok || len(a.scroll) > inlineScroll || one.valor != two.valor || one.flags != two.flags || one.vote != two.vote || one.epoch != two.epoch ||
			one.left != two.left || one.view != two.view || one.digest != two.digest || one.scrollLen != two.scrollLen {
			t.Fatalf("%+v became %+v", a, again)
		}
	})
}

// Whatever members with the secret and strangers send in whatever order, no node's boot or sequence goes back.
func FuzzRoll(f *testing.F) {
	f.Add([]byte{1, 1, 0, 1, 2, 0, 1, 1, 9, 2, 1, 0, 1, 3, 1})
	f.Fuzz(func(t *testing.T, script []byte) {
		keys := newLegionKeys("one", "blue")
		self, node := id(t, nodeA), id(t, nodeB)
		r := newRoll(self, keys)
		for len(script) >= 3 {
			boot, seq, harm := uint64(script[0])<<32|uint64(script[0]%3), uint64(script[1]), script[2]
			script = script[3:]
			s := newSealer(keys, node, boot)
			s.seq = seq
			msg, err := s.seal(sample.encode())
			if err != nil {
				t.Fatal(err)
			}
			if harm != 0 {
				msg[int(harm)%len(msg)] ^= harm
			}
			before := newest{}
			if n := r.news[node]; n != nil {
				before = *n
			}
			_, news := r.merge(msg, clock.Reading{})
			switch n := r.news[node]; {
			case news && harm != 0:
				t.Fatalf("took boot %x, sequence %d, with byte %d changed", boot, seq+1, int(harm)%len(msg))
			case news && (n.boot>>32 < before.boot>>32 || n.boot>>32 == before.boot>>32 && (n.boot != before.boot && before.boot != 0 || n.boot == before.boot && n.seq <= before.seq)):
				t.Fatalf("boot %x, sequence %d was taken after boot %x, sequence %d", n.boot, n.seq, before.boot, before.seq)
			}
		}
	})
}

// Only who has read an announcement gets its scroll.
func FuzzScrollRequest(f *testing.F) {
	const scroll = "a long scroll"
	keys := newLegionKeys("a secret of the legion", "blue")
	good := digest(scroll)
	f.Add(append(keys.id[:], good[:]...))
	f.Add(make([]byte, scrollRequest))
	f.Fuzz(func(t *testing.T, request []byte) {
		l := &Legion{cfg: Config{Scroll: scroll}, roll: newRoll(rawID{}, keys)}
		got, ok := l.HandleScroll(request)
		if right := bytes.Equal(request, append(bytes.Clone(keys.id[:]), good[:]...)); ok != right || ok && string(got) != scroll {
			t.Errorf("HandleScroll(%x) = %q, %v", request, got, ok)
		}
	})
}

// noControl answers no command, and notes that there was one.
type noControl struct{ cmds [][]byte }

func (c *noControl) Do(_ context.Context, cmd []byte, _ string) (op.Result, error) {
	c.cmds = append(c.cmds, cmd)
	return op.Result{Code: op.Refused}, nil
}
func (*noControl) Leading() bool            { return false }
func (*noControl) Applied() <-chan struct{} { return nil }

type noPeers struct{}

func (noPeers) Peers() []Peer            { return nil }
func (noPeers) Changed() <-chan struct{} { return nil }

// A ticket comes over a port that is open to all. What nobody with the key sealed asks for nothing, and what was
// sealed releases the one epoch that it names.
func FuzzTicket(f *testing.F) {
	key := []byte("one key")
	f.Add("blue", nodeA, uint64(1<<32), uint64(7), []byte{})
	f.Add(strings.Repeat("x", 256), "", uint64(0), uint64(0), []byte{})
	f.Add("", "", uint64(1), uint64(1), []byte{ticketVersion, 4, 'b'})
	f.Fuzz(func(t *testing.T, legion, node string, boot, epoch uint64, other []byte) {
		control := &noControl{}
		tickets := &Tickets{
			Keys: [][]byte{[]byte("another key"), key}, Control: control, State: func(string) lord.State { return lord.State{} },
			Leader: func() string { return "" }, Rank: func() int { return 0 }, Peers: noPeers{}, Log: slog.New(slog.DiscardHandler),
		}
		sealed, err := Ticket{Legion: legion, Node: node, Boot: boot, Epoch: epoch}.Seal(key)
		if (err == nil) != (len(legion) < 256 && len(node) < 256) {
			t.Fatalf("Seal of names of %d and %d bytes: %v", len(legion), len(node), err)
		}
		if !bytes.Equal(other, sealed) {
			if got := tickets.Handle(other); string(got) != string(TicketRefused) || len(control.cmds) != 0 {
				t.Fatalf("a ticket that nobody sealed is answered %q with %d commands", got, len(control.cmds))
			}
		}
		if err != nil {
			return
		}
		opened, err := OpenTicket(sealed, tickets.Keys...)
		if err != nil || opened != (Ticket{Legion: legion, Node: node, Boot: boot, Epoch: epoch}) {
			t.Fatalf("OpenTicket = %+v, %v; sealed were %q %q %d %d", opened, err, legion, node, boot, epoch)
		}
		tickets.Handle(sealed)
		want := lord.Release(legion, epoch, boot, lord.Dead)
		switch {
		case epoch == 0: // the table has no such epoch any more
		case len(control.cmds) != 1 || !bytes.Equal(control.cmds[0], want):
			t.Errorf("the ticket became %x, want %x", control.cmds, want)
		}
	})
}
