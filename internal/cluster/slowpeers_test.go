package cluster

import (
	"context"
	"errors"
	"testing"
	"time"
)

// redial closes the link from a to b, and returns the error of the call that opens it again.
func (tc *testCluster) redial(a, b *testNode) error {
	l := a.link(b.id.ID)
	l.mu.Lock()
	l.drop()
	l.mu.Unlock()

	_, err := a.Call(tc.t.Context(), b.id.ID, kindProbe, nil)
	return err
}

func TestLinkCompletesHandshakeThatOutlastsDialTimeout(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		a, b := w.startWithSlowHandler()
		w.net.Throttle(b.name, 800)

		start := time.Now()
		if err := w.redial(a, b); err != nil {
			w.t.Fatal(err)
		}
		if took := time.Since(start); took <= dialTimeout {
			w.t.Errorf("the handshake took only %v", took)
		}
	})
}

func TestSlowPeerGetsNoSecondConnection(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		a, b := w.startWithSlowHandler()
		w.net.Throttle(b.name, 3000)
		if err := w.redial(a, b); err != nil {
			w.t.Fatal(err)
		}

		// For 1.5 seconds, the peer reads neither a ping nor a probe.
		before := a.counters.dials.Load()
		a.Send(b.id.ID, kindProbe, make([]byte, 4500))
		if _, err := a.probeTCP(probeTarget{Member: b.Self()}); !errors.Is(err, errSlowPeer) {
			w.t.Errorf("the probe returned %v, want %v", err, errSlowPeer)
		}

		w.wantStaysLinked(10*time.Second, a, b)
		if got := a.counters.dials.Load() - before; got != 0 {
			w.t.Errorf("%d dials, want none", got)
		}
		if faults := a.PeerFaults(); len(faults) > 0 {
			w.t.Errorf("faults: %v", faults)
		}
	})
}

func TestForgottenConnectionIsReplacedOnceSlowPeerRecovers(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		a, b := w.startWithSlowHandler()
		w.net.Throttle(b.name, 3000)
		if err := w.redial(a, b); err != nil {
			w.t.Fatal(err)
		}
		w.net.Throttle(b.name, 0)
		time.Sleep(slowPeerTime)

		w.net.Forget(a.name)
		ctx, cancel := context.WithTimeout(w.t.Context(), 500*time.Millisecond)
		defer cancel()
		if _, err := a.Call(ctx, b.id.ID, kindProbe, nil); err == nil {
			w.t.Fatal("the forgotten connection answered")
		}

		start := time.Now()
		w.wantCall(a, b)
		if took := time.Since(start); took > silenceTimeout {
			w.t.Errorf("the next call took %v", took)
		}
	})
}

func TestForgottenConnectionToDistantPeerIsReplaced(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		const roundTrip = 300 * time.Millisecond
		a, b := w.startWithSlowHandler()
		w.net.Delay(roundTrip/2, 0)
		if err := w.redial(a, b); err != nil {
			w.t.Fatal(err)
		}

		// The silence takes two timeouts to detect, and the new connection three round trips to open.
		w.net.Forget(a.name)
		ctx, cancel := context.WithTimeout(w.t.Context(), 2*silenceTimeout+4*roundTrip)
		defer cancel()
		if _, err := a.Call(ctx, b.id.ID, kindProbe, nil); err == nil {
			w.t.Fatal("the forgotten connection answered")
		}

		start := time.Now()
		w.wantCall(a, b)
		if took := time.Since(start); took > roundTrip {
			w.t.Errorf("the next call took %v", took)
		}
	})
}

// A path that drops large packets accepts TCP connections, but completes no handshake.
func TestStalledHandshakesAreReportedAsBlockedTCP(t *testing.T) {
	inBubble(t, func(w *testCluster) {
		a, b := w.startWithSlowHandler()
		w.net.Throttle(b.name, 10)
		if err := w.redial(a, b); err == nil {
			w.t.Fatal("the handshake succeeded")
		}

		w.eventually(10*time.Second, "the fault is reported", func() bool {
			faults := a.PeerFaults()
			return len(faults) == 1 && faults[0].Kind == TCPBlocked
		})
	})
}
