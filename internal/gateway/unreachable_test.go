package gateway

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/proxy"
)

// fullListener returns a listener whose queue is full, so that the kernel drops SYN packets until Accept is called.
func fullListener(t *testing.T) net.Listener {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	file := os.NewFile(uintptr(fd), "listener")
	defer file.Close()
	must(t, unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	must(t, unix.Listen(fd, 0))

	l, err := net.FileListener(file)
	must(t, err)
	t.Cleanup(func() { l.Close() })
	dialAndSend(t, l.Addr().String(), "")
	return l
}

func TestFallbackServesWhileUpstreamsDropConnections(t *testing.T) {
	t.Parallel() // it waits for a probe
	cfg := loopbackConfig()
	cfg.ConnectTimeout = 150 * time.Millisecond
	var listeners []net.Listener
	for range 4 {
		l := fullListener(t)
		listeners = append(listeners, l)
		cfg.HTTPTo = append(cfg.HTTPTo, proxy.UpstreamConfig{Target: "http:" + l.Addr().String()})
	}

	fallback := schemeUpstream(t, "http", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "fallback") })
	cfg.HTTPFallback = []proxy.UpstreamConfig{{Target: fallback}}
	site, h := newSite(t, cfg)
	var probes sync.WaitGroup
	probes.Go(func() { h.ProbeOutages(t.Context(), func() {}) })
	t.Cleanup(probes.Wait)

	for _, want := range []uint64{2, 4, 4} {
		body := gatewaytest.Do(site, "GET", "/").Body.String()
		if got := h.Stats().ConnectFailures; body != "fallback" || got != want {
			t.Fatalf("response %q after %d connect timeouts in total, want that of the fallback after %d", body, got, want)
		}
	}

	go http.Serve(listeners[0], http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "recovered") }))
	deadline := time.Now().Add(10 * time.Second)
	for gatewaytest.Do(site, "GET", "/").Body.String() != "recovered" {
		if time.Now().After(deadline) {
			t.Fatal("the upstream has not returned to service")
		}
		time.Sleep(20 * time.Millisecond)
	}
}
