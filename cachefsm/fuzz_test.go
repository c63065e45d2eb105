package cachefsm

import (
	"bytes"
	"context"
	"slices"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
)

// relayRecorder is an RPCClient that records the target and payload of a relayed frame.
type relayRecorder struct {
	to      string
	payload []byte
}

func (r *relayRecorder) Call(_ context.Context, to string, _ uint8, payload []byte) ([]byte, error) {
	r.to, r.payload = to, payload
	return forwardReply{status: statusUnknown}.encode(0), nil
}

// Any frame from another node is rejected, relayed unchanged, or gets a decodable reply with at most one result per op.
func FuzzHandle(f *testing.F) {
	own := chunkOf("n2", 1, inc("k"), cache.Set("c", "v", []byte("x"), time.Hour))
	f.Add(append([]byte{0}, own...), true)
	f.Add(append([]byte{flagRelay}, own...), false)
	f.Add(append([]byte{0}, chunkOf("", 1, []byte("id"))...), true)
	f.Add(append([]byte{0}, chunkOf("n2", 1, nil, make([]byte, 200))...), true)
	f.Add([]byte{0, op.Version, 0, 1, 3, 0, 0, 0}, true)
	f.Add([]byte("\x00\x01\x00\x30\x00"), true) // regression: a chunk with no client and no ops got a result

	f.Fuzz(func(t *testing.T, payload []byte, leads bool) {
		passed := &relayRecorder{}
		g := &Group{o: Options{ID: "n1", RPC: passed}, fsm: newCacheFSM()}
		g.view.Store(&leaderView{leader: map[bool]string{true: "n1", false: "n3"}[leads], changed: make(chan struct{})})
		l := &batcher{g: g, q: newBatchQueue(100, 1<<20), kind: kinds.Apply}
		done := make(chan []byte, 1)

		go func() {
			b, err := l.handle(t.Context(), slices.Clone(payload))
			if err != nil {
				t.Errorf("handle(%x): %v", payload, err)
			}
			done <- b
		}()

		count, got := 0, []byte(nil)
		for got == nil {
			select {
			case got = <-done:
			case <-l.q.wake:
				for _, frame := range l.q.takeForwarded(0, 0) {
					count = frame.count
					frame.reply <- forwardReply{results: g.fsm.apply(9, time.Minute, frame.chunk).chunk(0)}
				}
			}
		}

		if len(got) == 1 && got[0] == statusMalformed {
			return
		}
		if a, err := parseForwardReply(got, count); err != nil || leads && len(a.results) > count {
			t.Errorf("handle(%x) = %x, decoded as %+v, %v; the request had %d ops", payload, got, a, err, count)
		}
		if passed.to != "" && (leads || passed.to != "n3" || passed.payload[0] != 0 || !bytes.Equal(passed.payload[1:], payload[1:])) {
			t.Errorf("%x was relayed to %s as %x", payload, passed.to, passed.payload)
		}
	})
}

// Replies may come from other versions. Any reply that decodes must survive a round trip.
func FuzzTermReply(f *testing.F) {
	write := func(a termReply) []byte {
		b := op.AppendUvarint(op.AppendUvarint(op.AppendUvarint([]byte{op.Version}, a.term), a.applied), a.last)
		return op.AppendBytes(b, a.owner)
	}
	f.Add(write(termReply{3, 1 << 40, 7, "cluster"}))
	f.Add([]byte{op.Version, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2, 0, 0})

	f.Fuzz(func(t *testing.T, b []byte) {
		a, err := parseTermReply(b)
		if err != nil {
			return
		}
		if again, err := parseTermReply(write(a)); err != nil || again != a {
			t.Errorf("parseTermReply(%x) = %+v, after a round trip %+v, %v", b, a, again, err)
		}
	})
}

func FuzzForwardReply(f *testing.F) {
	f.Add(forwardReply{results: []op.Result{{Num: 1}, {Code: op.Full}, {Bytes: []byte("v"), TTL: 9}}}.encode(100))
	f.Add(forwardReply{status: statusNotLeader, leader: "x"}.encode(0))
	f.Add(forwardReply{status: statusUnknown}.encode(0))

	f.Fuzz(func(t *testing.T, b []byte) {
		const opCount = 10
		a, err := parseForwardReply(b, opCount)
		if err != nil {
			return
		}

		if len(a.results) > opCount || a.status == statusOK && len(a.results) == 0 {
			t.Fatalf("parseForwardReply(%x) = %d results for %d ops", b, len(a.results), opCount)
		}
		again, err := parseForwardReply(a.encode(1<<20), opCount)
		if err != nil || again.status != a.status || again.leader != a.leader || len(again.results) != len(a.results) {
			t.Errorf("parseForwardReply(%x) = %+v, after a round trip %+v, %v", b, a, again, err)
		}
	})
}
