//go:build integration

package radius

import (
	"net"
	"slices"
	"sync"
	"testing"
)

// relay is a UDP proxy between client and server that simulates an attacker or an unreliable network. By default it
// forwards packets unchanged.
type relay struct {
	t       *testing.T
	front   *net.UDPConn // receives the clients' packets
	other   *net.UDPConn // sends packets from a different port
	server  *net.UDPAddr
	addr    string
	running sync.WaitGroup

	mu       sync.Mutex
	sessions map[string]*relaySession // keyed by client address
	request  func(w *relaySession, packet []byte)
	response func(w *relaySession, packet []byte)
	requests int
}

// relaySession holds the relay's state for one client port.
type relaySession struct {
	*relay
	client  *net.UDPAddr
	up      *net.UDPConn
	request []byte // most recent request
}

func startRelay(t *testing.T, server string) *relay {
	t.Helper()
	r := &relay{t: t, sessions: map[string]*relaySession{}}
	var err error
	if r.server, err = net.ResolveUDPAddr("udp", server); err != nil {
		t.Fatal(err)
	}

	r.front, r.other = loopback(t), loopback(t)
	r.addr = r.front.LocalAddr().String()
	r.running.Go(r.serve)
	t.Cleanup(func() {
		r.front.Close()
		r.mu.Lock()
		for _, w := range r.sessions {
			w.up.Close()
		}
		r.mu.Unlock()
		r.running.Wait()
	})
	return r
}

func loopback(t testing.TB) *net.UDPConn {
	t.Helper()
	c, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// onRequest and onResponse set the handler for further packets; nil forwards them unchanged. Handlers are never called
// concurrently.
func (r *relay) onRequest(do func(w *relaySession, packet []byte)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.request = do
}

func (r *relay) onResponse(do func(w *relaySession, packet []byte)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.response = do
}

// requestCount returns the number of requests that the relay has received.
func (r *relay) requestCount() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.requests
}

func (r *relay) serve() {
	buf := make([]byte, 65536)
	for {
		n, client, err := r.front.ReadFromUDP(buf)
		if err != nil {
			return
		}

		packet := slices.Clone(buf[:n])
		r.mu.Lock()
		w := r.sessions[client.String()]
		if w == nil {
			up, err := net.DialUDP("udp", nil, r.server)
			if err != nil {
				r.mu.Unlock()
				return
			}
			w = &relaySession{relay: r, client: client, up: up}
			r.sessions[client.String()] = w
			r.running.Go(w.serve)
		}

		r.requests++
		w.request = packet
		if r.request != nil {
			r.request(w, packet)
		} else {
			w.up.Write(packet)
		}
		r.mu.Unlock()
	}
}

func (s *relaySession) serve() {
	buf := make([]byte, 65536)
	for {
		n, err := s.up.Read(buf)
		if err != nil {
			if isUnreachable(err) {
				continue
			}
			return
		}

		packet := slices.Clone(buf[:n])
		s.mu.Lock()
		if s.response != nil {
			s.response(s, packet)
		} else {
			s.sendToClient(packet)
		}
		s.mu.Unlock()
	}
}

// sendToClient sends a packet to the client.
func (s *relaySession) sendToClient(packet []byte) { s.front.WriteToUDP(packet, s.client) }

// sendFromOtherPort sends a packet to the client from the wrong source port.
func (s *relaySession) sendFromOtherPort(packet []byte) { s.other.WriteToUDP(packet, s.client) }
