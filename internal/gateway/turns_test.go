package gateway

import (
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/sys/connlimit"
	"github.com/cohortd/cohort/internal/testenv/memnet"
)

// slowHeap is full of garbage while pause is set. Its collection takes that long, and the gateway gets no turns meanwhile.
type slowHeap struct{ pause atomic.Int64 }

func (h *slowHeap) Read() (live, allocated int64) {
	if h.pause.Load() > 0 {
		return 0, 1 << 30
	}
	return 0, 0
}

func (h *slowHeap) Collect() {
	time.Sleep(time.Duration(h.pause.Load()))
	h.pause.Store(0)
}

func TestOnlyWaitingForTurnsExtendsHeaderDeadline(t *testing.T) {
	const s = time.Second
	for name, tt := range map[string]struct {
		waits []time.Duration
		want  time.Duration
	}{
		"slow client":     {[]time.Duration{0, 0, 0}, 10 * s},
		"two waits":       {[]time.Duration{20 * s, 0, 15 * s}, 45 * s},
		"above the limit": {[]time.Duration{40 * s, 25 * s}, 70 * s},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				heap := new(slowHeap)
				m := connlimit.NewOverloadManager(connlimit.OverloadConfig{Limit: 1 << 30, Heap: heap, StateSize: func() int64 { return 0 }, Log: discardLog})
				go m.RunTurns(t.Context(), func() {})
				go m.RunMemory(t.Context(), func() {})

				const addr = "10.0.0.1:80"
				host := memnet.New(t).Host("gateway", "10.0.0.1")
				l, err := host.Listen(addr)
				must(t, err)
				g := New(Config{Listen: []ListenerConfig{{Addr: addr}}, Overload: m}, http.NotFoundHandler(), discardLog)
				server := g.newServer(t.Context(), false)
				defer server.Close()
				go server.Serve(clientListener{Listener: l, config: &g.cfg.Listen[0], timeout: s, shuttingDown: &g.shuttingDown, received: &g.received[0]})

				conn, err := host.Dial(t.Context(), addr)
				must(t, err)
				defer conn.Close()
				start := time.Now()
				io.WriteString(conn, "GET / HTTP/1.1\r\n")
				for _, wait := range tt.waits {
					time.Sleep(1100 * time.Millisecond)
					heap.pause.Store(int64(wait))
					io.WriteString(conn, "A: a\r\n")
					time.Sleep(wait)
				}

				io.Copy(io.Discard, conn)
				if got := time.Since(start).Round(s); got != tt.want {
					t.Errorf("the connection was closed after %s, want %s", got, tt.want)
				}
			})
		})
	}
}
