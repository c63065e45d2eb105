package cluster

import (
	"context"
	"errors"
	"net"
	"sync"
	"testing"
	"time"
)

const kindSlow = 9

// startWithSlowHandler starts two linked nodes. The second answers kindSlow after two seconds.
func (tc *testCluster) startWithSlowHandler() (a, b *testNode) {
	a = tc.node(1).run()
	b = tc.node(2)
	b.Handle(kindSlow, func(context.Context, string, []byte) ([]byte, error) {
		time.Sleep(2 * time.Second)
		return nil, nil
	})
	b.run()

	time.Sleep(3 * time.Second)
	tc.wantCall(a, b)
	return a, b
}

func (tc *testCluster) wantStaysLinked(d time.Duration, a, b *testNode) {
	tc.t.Helper()
	for until := time.Now().Add(d); time.Now().Before(until); time.Sleep(10 * time.Millisecond) {
		if !a.Linked(b.id.ID, b.dialer.incarnation) {
			tc.t.Fatal("the nodes are not linked")
		}
	}
}

func (tc *testCluster) dialStream(a, b *testNode) net.Conn {
	tc.t.Helper()
	b.Streams('S')
	conn, err := a.Streams('S').Dial(b.id.ID, time.Second)
	if err != nil {
		tc.t.Fatal(err)
	}
	return conn
}

func TestLinkReplacesForgottenConnections(t *testing.T) {
	for name, within := range map[string]time.Duration{"pending call": 500 * time.Millisecond, "idle": 3500 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(w *testCluster) {
				a, b := w.startWithSlowHandler()
				stream := w.dialStream(a, b)

				w.net.Forget(a.name)
				var calls sync.WaitGroup
				defer calls.Wait()
				if name != "idle" {
					calls.Go(func() {
						if _, err := a.Call(w.t.Context(), b.id.ID, 1, nil); !errors.Is(err, ErrConnectionLost) {
							w.t.Errorf("call on the forgotten connection: %v", err)
						}
					})
				}

				w.wantStaysLinked(within, a, b)
				w.wantCall(a, b)
				if _, err := stream.Write([]byte("x")); !errors.Is(err, net.ErrClosed) {
					w.t.Errorf("write to the forgotten stream: %v", err)
				}
			})
		})
	}
}

func TestSlowPeerLosesNoCalls(t *testing.T) {
	for name, tc := range map[string]struct {
		calls  int
		outage time.Duration
		dials  uint64
	}{
		"slow handler":           {calls: 10},
		"pause":                  {calls: 10, outage: 1500 * time.Millisecond, dials: 1},
		"too busy to read pings": {calls: maxWorkers + 10, dials: 1},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(w *testCluster) {
				a, b := w.startWithSlowHandler()
				stream := w.dialStream(a, b)
				dials := func() uint64 { return a.counters.dials.Load() + a.counters.dialsFailed.Load() }
				before := dials()
				if tc.outage > 0 {
					w.net.DropTCP(a.name, b.name)
					time.AfterFunc(tc.outage, w.net.Heal)
				}

				var calls sync.WaitGroup
				defer calls.Wait()
				for range tc.calls {
					calls.Go(func() {
						if _, err := a.Call(w.t.Context(), b.id.ID, kindSlow, nil); err != nil {
							w.t.Error(err)
						}
					})
				}

				w.wantStaysLinked(10*time.Second, a, b)
				if got := dials() - before; got != tc.dials {
					w.t.Errorf("%d dials, want %d", got, tc.dials)
				}
				if _, err := stream.Write([]byte("x")); err != nil && tc.calls < maxWorkers {
					w.t.Errorf("write to an idle stream: %v", err)
				}
			})
		})
	}
}
