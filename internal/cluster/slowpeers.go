package cluster

import (
	"maps"
	"sync"
	"time"
)

const (
	// handshakeRoundTrips is the number of round trips in a handshake: one for TLS and one for the hello.
	handshakeRoundTrips = 2
	// slowHandshake is the duration, apart from the round trips, from which a handshake shows that one of the two nodes lacks
	// CPU time.
	slowHandshake = 500 * time.Millisecond
	// slowPeerTime is how long a peer then counts as slow, unless a later handshake is fast.
	slowPeerTime = 30 * time.Second
)

// slowPeers is the set of addresses whose last successful handshake was slow. The zero value is empty.
//
// A node opens a second connection to find out why the first does not answer. It does not do so for these addresses, because
// the cause is known, and the keepalive still closes a dead connection. Otherwise the nodes of a saturated machine would keep it
// saturated with handshakes, whose number grows with the square of the nodes.
type slowPeers struct {
	mu    sync.Mutex
	since map[string]time.Time
}

// record stores the duration of a successful handshake with addr. One that times out must not count: the network may drop its
// large packets, which the diagnosis has to report.
func (s *slowPeers) record(addr string, took, roundTrip time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if took-handshakeRoundTrips*roundTrip < slowHandshake {
		delete(s.since, addr)
		return
	}

	if s.since == nil {
		s.since = map[string]time.Time{}
	}
	maps.DeleteFunc(s.since, func(_ string, since time.Time) bool { return time.Since(since) >= slowPeerTime })
	s.since[addr] = time.Now()
}

func (s *slowPeers) contains(addr string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	since, ok := s.since[addr]
	return ok && time.Since(since) < slowPeerTime
}
