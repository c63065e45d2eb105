package gateway

import (
	"crypto/tls"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/sys/connlimit"
)

// settableHeap is a connlimit.Heap of a given size.
type settableHeap struct{ atomic.Int64 }

func (h *settableHeap) Read() (live, allocated int64) { return h.Load(), h.Load() }
func (h *settableHeap) Collect()                      {}

// serveByHost responds in the way that the host of the request names.
func serveByHost(w http.ResponseWriter, r *http.Request) {
	switch r.Host {
	case "wait":
		awaitCancel(w, r)
	case "feed":
		flushAndAwaitCancel(w, r)
	case "sock":
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			defer conn.Close()
			io.Copy(io.Discard, conn)
		}
	default:
		io.Copy(io.Discard, r.Body)
	}
}

// The manager closes one connection per round. The client competes with two newer connections, one idle and one busy.
func TestClosingOrderFollowsActivityOfClient(t *testing.T) {
	const (
		first, afterIdle, last = 1, 2, 3
		limit                  = 1 << 20

		unfinished = "GET / HTTP/1.1\r\nHost: read\r\nA: "
		grpcType   = "\x0f\x10\x10application/grpc"
	)
	get := func(host string) string { return "GET / HTTP/1.1\r\nHost: " + host + "\r\n\r\n" }
	post := func(host string) string {
		return "POST / HTTP/1.1\r\nHost: " + host + "\r\nContent-Length: 1000000\r\n\r\n"
	}
	preface := http2Preface + string(frame(frameSettings, 0, 0, ""))
	get2 := func(host string) string {
		return preface + string(frame(frameHeaders, endStream|endHeaders, 1, "\x82\x87\x84\x41\x04"+host))
	}
	post2 := func(more string) string { return string(frame(frameHeaders, endHeaders, 3, postHeaders+more)) }
	data := func(payload string) string { return string(frame(frameData, 0, 3, payload)) }
	part := strings.Repeat("a", 2000)

	for name, tt := range map[string]struct {
		sends []string // one per second; if the first is empty, there is no TLS handshake
		want  uint64
	}{
		"new handshake":           {[]string{""}, afterIdle},
		"overdue handshake":       {[]string{"", "", ""}, first},
		"new headers":             {[]string{unfinished}, afterIdle},
		"trickled headers":        {[]string{unfinished, "a", "a"}, first},
		"idle":                    {[]string{get("read")}, first},
		"new second request":      {[]string{get("read"), "", "", unfinished}, afterIdle},
		"trickled second request": {[]string{get("read"), unfinished, "a", "a"}, first},
		"new upload":              {[]string{post("read")}, afterIdle},
		"stalled upload":          {[]string{post("read"), part, "", ""}, first},
		"trickled upload":         {[]string{post("read"), "a", "a"}, first},
		"slow upload":             {[]string{post("read"), part, part, part}, last},
		"upload to slow upstream": {[]string{post("wait"), "", ""}, last},
		"slow upstream":           {[]string{get("wait"), "", ""}, last},
		"event stream":            {[]string{get("feed"), "", ""}, last},
		"WebSocket":               {[]string{get("sock"), "", ""}, last},

		"HTTP/2 new":                       {[]string{preface}, afterIdle},
		"HTTP/2 unfinished headers":        {[]string{preface, string(frame(frameHeaders, 0, 1, getHeaders)), ""}, first},
		"HTTP/2 idle":                      {[]string{get2("read")}, first},
		"HTTP/2 trickled upload":           {[]string{preface + post2(""), data("a"), data("a")}, first},
		"HTTP/2 slow upload":               {[]string{preface + post2(""), data(part), data(part)}, last},
		"HTTP/2 slow upstream":             {[]string{get2("wait"), "", ""}, last},
		"HTTP/2 gRPC stream":               {[]string{preface + post2(grpcType), "", ""}, last},
		"HTTP/2 stream and stalled upload": {[]string{get2("feed") + post2(""), "", ""}, last},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				heap := new(settableHeap)
				manager := connlimit.NewOverloadManager(connlimit.OverloadConfig{Limit: limit, Heap: heap, StateSize: func() int64 { return 0 }, Log: discardLog})
				go manager.RunMemory(t.Context(), func() {})

				g, conn := dialSimGateway(t, Config{Overload: manager}, serveByHost)
				if tt.sends[0] != "" {
					conn = tls.Client(conn, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}})
					must(t, conn.(*tls.Conn).Handshake())
				}

				for i, text := range tt.sends {
					if i > 0 {
						time.Sleep(time.Second)
					}
					io.WriteString(conn, text)
				}

				time.Sleep(time.Second / 2) // between two checks
				g.memory.Open(http.NoBody, nil).SetIdle()
				g.memory.Open(http.NoBody, nil)
				heap.Store(limit / 3)
				io.Copy(io.Discard, conn)

				if position, _ := manager.Closed.Load(); position != tt.want {
					t.Errorf("the connection was closed as number %d, want %d", position, tt.want)
				}
				heap.Store(0)
				time.Sleep(time.Second)
			})
		})
	}
}
