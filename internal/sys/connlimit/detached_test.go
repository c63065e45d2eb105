package connlimit

import (
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

func TestManagerEndsDetachedRequestOnlyOnceAbandoned(t *testing.T) {
	m := NewOverloadManager(OverloadConfig{Log: discardLog})
	b := NewMemoryBudget(testLimit, mib, discardLog)
	m.Manage(b, RoleGateway, mib)

	ended := 0
	b.Open(http.NoBody, peerAddr(1)).Detach(nil, func() { ended++ })

	finished := b.Open(http.NoBody, peerAddr(2))
	release := finished.Detach(nil, func() { t.Error("a finished request was ended") })
	finished.Close()
	release()

	for round, want := range []struct{ victims, ended int }{{1, 0}, {1, 1}, {0, 1}} {
		victims := m.closeConns(decision{stage: StageCritical, excess: 1})
		if victims != want.victims || ended != want.ended {
			t.Errorf("round %d: %d victims and %d ended requests, want %+v", round, victims, ended, want)
		}
	}
}

func TestAbandonedRequestsAreEndedBeforeActiveConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := startManager(t, OverloadConfig{}, 0)
		disconnected := make(chan struct{})
		close(disconnected)

		active := m.open(m.gateway, 0, 1, 0)
		for i := range 1000 {
			request := &heapConn{heap: m.heap, bytes: 300 << 10}
			m.heap.reachable.Add(request.bytes)
			m.gateway.Open(http.NoBody, peerAddr(1+i)).Detach(disconnected, func() { request.Close() })
		}
		time.Sleep(inactiveAfter)

		active = append(active, m.open(m.gateway, 0, 1, 0)...)
		m.use(400 * mib)
		m.wantStage(StageNormal)
		if closed := countClosed(active); closed > 0 {
			t.Errorf("%d active connections were closed", closed)
		}
	})
}

func TestAbandonedRequestsOfEvictedConnectionsLeaveRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewMemoryBudget(100, 10, discardLog)
		for range 10 {
			a := b.Open(http.NoBody, peerAddr(1))
			a.Detach(nil, func() { go a.Add(-40) })
			a.Add(40)
			synctest.Wait()
		}

		visitor := b.Open(http.NoBody, peerAddr(2))
		visitor.Add(20)
		if !visitor.HasRoom() {
			t.Error("the visitor has no room")
		}
	})
}

// The connections of a flood that reconnects at once are younger than most requests. Ending those requests first would hold
// their slots for a whole timeout, although the upstream is healthy.
func TestAbandonedRequestOutlastsUnfinishedHeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewMemoryBudget(1<<20, 1<<10, nil)
		visitor := b.Open(io.NopCloser(nil), nil)
		visitor.Detach(nil, func() {})
		visitor.Close()

		for age := 1; age <= 5; age++ {
			time.Sleep(time.Second)
			flood := b.Open(io.NopCloser(nil), nil)
			flood.SetNew()
			if closingOrder(b.usage().conns)[0].account != flood {
				t.Errorf("an abandoned request of %d s is ended first", age)
			}
			flood.Close()
		}
	})
}
