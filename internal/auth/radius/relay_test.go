//go:build integration

package radius

import (
	"net"
	"slices"
	"sync"
	"testing"
)

// relay stands between client and server, and does with their packets what an attacker or a bad network would.
// It goes on with true packets until it is told otherwise.
type relay struct {
	t       *testing.T
	front   *net.UDPConn // where clients send to
	other   *net.UDPConn // has another port
	server  *net.UDPAddr
	addr    string
	running sync.WaitGroup

	mu       sync.Mutex
	ways     map[string]*way // by client address
	request  func(w *way, packet []byte)
	answer   func(w *way, packet []byte)
	requests int
}

// way is what goes to and from one port of a client.
type way struct {
	*relay
	client  *net.UDPAddr
	up      *net.UDPConn
	request []byte // the last
}

func startRelay(t *testing.T, server string) *relay {
	t.Helper()
	r := &relay{t: t, ways: map[string]*way{}}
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
		for _, w := range r.ways {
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

// onRequest and onAnswer say what is done with packets from now on; nil goes on with them as they are. They are
// called one at a time.
func (r *relay) onRequest(do func(w *way, packet []byte)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.request = do
}

func (r *relay) onAnswer(do func(w *way, packet []byte)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.answer = do
}

// asked is how many requests came.
func (r *relay) asked() int {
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
		w := r.ways[client.String()]
		if w == nil {
			up, err := net.DialUDP("udp", nil, r.server)
			if err != nil {
				r.mu.Unlock()
				return
			}
			w = &way{relay: r, client: client, up: up}
			r.ways[client.String()] = w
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

func (w *way) serve() {
	buf := make([]byte, 65536)
	for {
		n, err := w.up.Read(buf)
		if err != nil {
			if nobodyThere(err) {
				continue
			}
			return
		}
		packet := slices.Clone(buf[:n])
		w.mu.Lock()
		if w.answer != nil {
			w.answer(w, packet)
		} else {
			w.back(packet)
		}
		w.mu.Unlock()
	}
}

// back sends an answer to the client.
func (w *way) back(packet []byte) { w.front.WriteToUDP(packet, w.client) }

// backFromElsewhere sends it from another port.
func (w *way) backFromElsewhere(packet []byte) { w.other.WriteToUDP(packet, w.client) }
