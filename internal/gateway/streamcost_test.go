//go:build integration && !race

package gateway

import (
	"bytes"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"testing"
	"time"
)

// liveMemory returns the bytes of the live heap and the stacks.
func liveMemory() int64 {
	runtime.GC()
	runtime.GC() // empties the pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc + m.StackInuse)
}

func TestBlockedStreamHoldsWhatItIsCharged(t *testing.T) {
	const conns, streamsPerConn = 20, 80
	image := bytes.Repeat([]byte("x"), 70_000) // too large for the cache of static files
	file := filepath.Join(t.TempDir(), "image")
	must(t, os.WriteFile(file, image, 0o600))

	upstream := schemeUpstream(t, "http", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Connection", "close")
		w.Header().Set("Content-Length", strconv.Itoa(len(image)))
		w.Write(image)
	})

	for name, action := range map[string]string{"proxy": "proxy:" + upstream, "static": "static:" + file} {
		t.Run(name, func(t *testing.T) {
			site, _ := newSite(t, Config{}, "route-run = "+action)
			ca, _, addr := startTLS(t, Config{}, site.ServeHTTP)
			before := liveMemory()

			for range conns {
				conn := dialRawH2(t, ca, addr, setting(settingInitialWindow, 0))
				for i := range uint32(streamsPerConn) {
					conn.send(frame(frameHeaders, endStream|endHeaders, 2*i+1, getHeaders))
					conn.next(frameHeaders)
				}
			}

			// The last responses may still be on their way to the spool.
			const charged = streamCost + writeCost
			held := func() int64 { return (liveMemory() - before) / (conns * streamsPerConn) }
			for deadline := time.Now().Add(5 * time.Second); held() > charged*5/4; time.Sleep(100 * time.Millisecond) {
				if time.Now().After(deadline) {
					t.Fatalf("a blocked stream holds %d bytes, but is charged %d", held(), charged)
				}
			}
			t.Logf("a blocked stream holds %d bytes, and is charged %d and its headers", held(), charged)
		})
	}
}
