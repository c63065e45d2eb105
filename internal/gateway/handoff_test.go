package gateway

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"
)

// gatewayRun is one run of a gateway, standing in for one binary in a series of upgrades.
type gatewayRun struct {
	t    *testing.T
	g    *Gateway
	stop context.CancelFunc
	done chan error
}

func startRun(t *testing.T, sockets map[string]*os.File, handler http.HandlerFunc, addrs ...string) *gatewayRun {
	t.Helper()
	cfg := Config{}
	for _, a := range addrs {
		cfg.Listen = append(cfg.Listen, ListenerConfig{Addr: a, Where: "app.ini:1"})
	}

	p := &gatewayRun{t: t, g: New(cfg, handler, discardLog), done: make(chan error, 1)}
	p.g.AdoptSockets(sockets)
	ctx, stop := context.WithCancel(context.Background())
	p.stop = stop
	ready := make(chan struct{})
	go func() { p.done <- p.g.Run(ctx, func() { close(ready) }) }()

	select {
	case <-ready:
	case err := <-p.done:
		t.Fatalf("Run = %v", err)
	}
	return p
}

func (r *gatewayRun) shutdown() {
	r.t.Helper()
	r.stop()
	if err := <-r.done; err != nil {
		r.t.Errorf("Run = %v", err)
	}
}

// Sockets are handed from one gateway to the next: in-flight requests finish, and clients that connect in between wait.
func TestSocketHandoffLosesNoConnections(t *testing.T) {
	path := filepath.Join(t.TempDir(), "http.sock")
	hidden := "@" + path
	begun, finish := make(chan struct{}), make(chan struct{})
	begins := sync.OnceFunc(func() { close(begun) })

	first := startRun(t, nil, func(w http.ResponseWriter, _ *http.Request) {
		begins()
		<-finish
		io.WriteString(w, "first")
	}, "127.0.0.1:0", path, hidden)
	tcp := first.g.Addrs()[0].String()

	slow := make(chan string, 1)
	go func() { slow <- rawRequest(t, "unix", path, "GET / HTTP/1.0\r\n\r\n") }()
	<-begun
	first.g.KeepSockets()
	first.stop()
	addrs := map[string]string{tcp: "tcp", path: "unix", hidden: "unix"}
	waiting := map[string]net.Conn{}

	for addr, network := range addrs {
		c, err := net.Dial(network, addr)
		if err != nil {
			t.Fatalf("%s: connection refused while the first gateway shuts down: %v", addr, err)
		}
		defer c.Close()
		c.SetDeadline(time.Now().Add(10 * time.Second))
		io.WriteString(c, "GET / HTTP/1.0\r\n\r\n")
		waiting[addr] = c
	}

	close(finish)
	first.shutdown()
	if got := <-slow; got[len(got)-5:] != "first" {
		t.Errorf("in-flight request got %q, want it finished", got)
	}

	sockets := first.g.Sockets()
	if len(sockets) != 3 {
		t.Fatalf("%d sockets, want 3", len(sockets))
	}

	second := startRun(t, sockets, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "second") }, "127.0.0.1:0", path, hidden)
	if now := second.g.Addrs()[0].String(); now != tcp {
		t.Errorf("the second gateway listens on %s, want %s", now, tcp)
	}

	for addr, c := range waiting {
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil {
			t.Errorf("%s: waiting client got %v", addr, err)
			continue
		}
		if b, err := io.ReadAll(resp.Body); string(b) != "second" && string(b) != "first" || err != nil {
			t.Errorf("%s: waiting client got %q, %v", addr, b, err)
		}
	}

	second.g.KeepSockets()
	second.shutdown()

	// The third gateway adopts only one address, so the others are released and the socket file is removed.
	third := startRun(t, second.g.Sockets(), func(http.ResponseWriter, *http.Request) {}, hidden)
	if _, err := os.Lstat(path); !os.IsNotExist(err) {
		t.Errorf("unused socket file was not removed: %v", err)
	}
	if l, err := net.Listen("tcp", tcp); err != nil {
		t.Errorf("unused address was not released: %v", err)
	} else {
		l.Close()
	}
	third.shutdown()
}

// The last gateway removes the socket file, although it did not create it.
func TestAdoptedSocketIsRemoved(t *testing.T) {
	path := filepath.Join(t.TempDir(), "http.sock")
	first := startRun(t, nil, func(http.ResponseWriter, *http.Request) {}, path)
	first.g.KeepSockets()
	first.shutdown()
	if _, err := os.Lstat(path); err != nil {
		t.Errorf("socket file is missing between two runs: %v", err)
	}
	second := startRun(t, first.g.Sockets(), func(http.ResponseWriter, *http.Request) {}, path)
	second.shutdown()
	if _, err := os.Lstat(path); !os.IsNotExist(err) {
		t.Errorf("after the last run: %v, want the socket file removed", err)
	}
}
