package legion

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// A member that has the secret controls the plaintext. Any announcement that decodes must survive re-encoding
// unchanged.
func FuzzAnnouncement(f *testing.F) {
	f.Add(sampleAnnouncement.encode())
	f.Add(announcement{health: Health{CheckFailing: true, Daemons: DaemonsFailed, Reason: "web: exit 1"}}.encode())
	f.Add(announcement{scrollLen: maxScroll, scrollDigest: hashScroll("long")}.encode())
	f.Add(bytes.Repeat([]byte{0xff}, announceSize))

	f.Fuzz(func(t *testing.T, plaintext []byte) {
		a, ok := decodeAnnouncement(plaintext)
		if !ok {
			return
		}

		again, ok := decodeAnnouncement(a.encode())
		if !bytes.Equal(a.scroll, again.scroll) {
			t.Fatalf("scroll %q became %q", a.scroll, again.scroll)
		}

		one, two := a, again
		one.scroll, two.scroll = nil, nil
		if !ok || len(a.scroll) > maxInlineScroll || one.valor != two.valor || one.flags != two.flags || one.vote != two.vote || one.epoch != two.epoch ||
			one.leaseLeft != two.leaseLeft || one.viewHash != two.viewHash || one.scrollDigest != two.scrollDigest || one.scrollLen != two.scrollLen ||
			one.health != two.health || one.stopTimes != two.stopTimes {
			t.Fatalf("%+v became %+v", a, again)
		}
	})
}

// No sequence of authentic or tampered announcements may decrease a node's recorded incarnation or sequence number.
func FuzzMemberSet(f *testing.F) {
	f.Add([]byte{1, 1, 0, 1, 2, 0, 1, 1, 9, 2, 1, 0, 1, 3, 1})
	f.Fuzz(func(t *testing.T, script []byte) {
		keys := newLegionKeys("one", "blue")
		self, node := mustUUID(t, nodeA), mustUUID(t, nodeB)
		r := newMemberSet(self, keys)
		for len(script) >= 3 {
			incarnation, seq, harm := uint64(script[0])<<32|uint64(script[0]%3), uint64(script[1]), script[2]
			script = script[3:]
			s := newSealer(keys, node, incarnation)
			s.seq = seq
			msg, err := s.seal(sampleAnnouncement.encode())
			if err != nil {
				t.Fatal(err)
			}

			if harm != 0 {
				msg[int(harm)%len(msg)] ^= harm
			}
			before := latestAnnouncement{}
			if n := r.latest[node]; n != nil {
				before = *n
			}

			_, isNew := r.merge(msg, clock.Reading{})
			switch n := r.latest[node]; {
			case isNew && harm != 0:
				t.Fatalf("accepted incarnation %x, sequence %d, with byte %d changed", incarnation, seq+1, int(harm)%len(msg))
			case isNew && (n.incarnation>>32 < before.incarnation>>32 || n.incarnation>>32 == before.incarnation>>32 && (n.incarnation != before.incarnation && before.incarnation != 0 || n.incarnation == before.incarnation && n.seq <= before.seq)):
				t.Fatalf("incarnation %x, sequence %d was accepted after incarnation %x, sequence %d", n.incarnation, n.seq, before.incarnation, before.seq)
			}
		}
	})
}

// A scroll is served only to a requester that knows its digest from the announcement.
func FuzzScrollRequest(f *testing.F) {
	const scroll = "a long scroll"
	keys := newLegionKeys("a secret of the legion", "blue")
	good := hashScroll(scroll)
	f.Add(append(keys.id[:], good[:]...))
	f.Add(make([]byte, scrollRequestSize))
	f.Fuzz(func(t *testing.T, request []byte) {
		l := &Legion{cfg: Config{Scroll: scroll}, memberSet: newMemberSet(nodeUUID{}, keys)}
		got, ok := l.HandleScroll(request)
		if right := bytes.Equal(request, append(bytes.Clone(keys.id[:]), good[:]...)); ok != right || ok && string(got) != scroll {
			t.Errorf("HandleScroll(%x) = %q, %v", request, got, ok)
		}
	})
}

// refusingControl is a ControlGroup that records and refuses every command.
type refusingControl struct{ cmds [][]byte }

func (c *refusingControl) Do(_ context.Context, cmd []byte, _ string) (op.Result, error) {
	c.cmds = append(c.cmds, cmd)
	return op.Result{Code: op.Refused}, nil
}
func (*refusingControl) Leader() string           { return "" }
func (*refusingControl) Leading() bool            { return false }
func (*refusingControl) Applied() <-chan struct{} { return nil }

type noPeers struct{}

func (noPeers) LiveMembers() []host.Member { return nil }
func (noPeers) Changed() <-chan struct{}   { return nil }

// Tickets arrive on an unauthenticated port. A forged ticket must propose nothing, and an authentic one must release
// only the epoch that it names.
func FuzzTicket(f *testing.F) {
	key := []byte("one key")
	f.Add("blue", nodeA, uint64(1<<32), uint64(7), []byte{})
	f.Add(strings.Repeat("x", 256), "", uint64(0), uint64(0), []byte{})
	f.Add("", "", uint64(1), uint64(1), []byte{ticketVersion, 4, 'b'})

	f.Fuzz(func(t *testing.T, legion, node string, incarnation, epoch uint64, other []byte) {
		control := &refusingControl{}
		tickets := &TicketHandler{
			Keys: [][]byte{[]byte("another key"), key}, Control: control, State: func(string) lord.State { return lord.State{} },
			Leader: func() string { return "" }, Rank: func() int { return 0 }, Peers: noPeers{}, Log: slog.New(slog.DiscardHandler),
		}

		sealed, err := ReleaseTicket{Legion: legion, Node: node, Incarnation: incarnation, Epoch: epoch}.Seal(key)
		if (err == nil) != (len(legion) < 256 && len(node) < 256) {
			t.Fatalf("Seal of names of %d and %d bytes: %v", len(legion), len(node), err)
		}
		if !bytes.Equal(other, sealed) {
			if got := tickets.Handle(other); string(got) != string(TicketRefused) || len(control.cmds) != 0 {
				t.Fatalf("forged ticket: reply %q, %d commands proposed", got, len(control.cmds))
			}
		}
		if err != nil {
			return
		}

		opened, err := OpenTicket(sealed, tickets.Keys...)
		if err != nil || opened != (ReleaseTicket{Legion: legion, Node: node, Incarnation: incarnation, Epoch: epoch}) {
			t.Fatalf("OpenTicket = %+v, %v; want %q %q %d %d", opened, err, legion, node, incarnation, epoch)
		}

		tickets.Handle(sealed)
		want := lord.Release(legion, epoch, incarnation, lord.Dead)
		switch {
		case epoch == 0: // epoch 0 counts as already ended
		case len(control.cmds) != 1 || !bytes.Equal(control.cmds[0], want):
			t.Errorf("the ticket proposed %x, want %x", control.cmds, want)
		}
	})
}
