package cluster

import (
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// A node probes each peer over UDP and TCP separately, because memberlist hides the loss of either one. A protocol
// counts as blocked only while the other one works, so a peer that is down, paused or reloading has no fault.
//
// A fault is derived only from the responses to this node's own probes, and those go only to members and join
// addresses. Unsolicited traffic therefore cannot cause a fault or add state.
const (
	diagnoseInterval = 2 * time.Second
	diagnoseResend   = 250 * time.Millisecond // a UDP probe is repeated, so that packet loss is not taken for a block
	diagnoseCall     = time.Second            // timeout of a probe on the existing connection
	faultRounds      = 3                      // consecutive rounds with the same result that establish a fault
	mismatchRounds   = 2                      // the same for a wrong secret, which a pause cannot imitate
)

// FaultKind is a reason why this node cannot communicate fully with a running peer.
type FaultKind int

// The kinds of PeerFault.
const (
	noFault          FaultKind = iota
	SecretMismatch             // the peer has a different cluster secret or cluster name
	UDPBlocked                 // the peer responds over TCP, but not over UDP
	TCPBlocked                 // the peer responds over UDP, but this node cannot connect to it
	InboundTCPFault            // the peer reports TCPBlocked for this node
	ProtocolMismatch           // the peer's protocol is more than one version away
	OutdatedPeer               // the peer's binary is below MinPeerLevel
)

// PeerFault is a persistent fault between this node and a member or join address.
type PeerFault struct {
	Kind     FaultKind
	Addr     string
	Name     string // "" if no member has this address
	Protocol uint8  // the peer's version; only for ProtocolMismatch
}

// PeerFaults returns the current faults, sorted by address. A fault appears within about ten seconds, and disappears
// within about four once it is fixed. For a slow peer, either can take slowPeerTime longer.
func (c *Cluster) PeerFaults() []PeerFault {
	c.paths.mu.Lock()
	defer c.paths.mu.Unlock()
	var out []PeerFault
	for addr, p := range c.paths.byAddr {
		if kind := p.fault(); kind != noFault {
			out = append(out, PeerFault{Kind: kind, Addr: addr, Name: p.name, Protocol: p.protocol})
		}
	}
	slices.SortFunc(out, func(a, b PeerFault) int { return strings.Compare(a.Addr, b.Addr) })
	return out
}

// probeResult is the outcome of one round of probes to one address.
type probeResult struct {
	id            string // the node that responded, or ""
	udp           bool   // a UDP probe was acknowledged
	inboundFailed bool   // according to the acknowledgment, the peer cannot connect to this node
	tcpErr        error  // nil if the peer responded over TCP
}

// classify returns the fault that the result indicates. member is the ID of the member with the probed address, or "".
func (r probeResult) classify(member string) FaultKind {
	var foreign *ForeignClusterError
	switch {
	case errors.Is(r.tcpErr, ErrSecretMismatch):
		return SecretMismatch
	case errors.As(r.tcpErr, new(*protocolError)):
		return ProtocolMismatch
	case errors.As(r.tcpErr, &foreign):
		return noFault // reported by the join loop
	case r.tcpErr != nil && r.udp:
		return TCPBlocked
	case r.tcpErr == nil && !r.udp && r.id == member: // a join address may be a TCP-only load balancer
		return UDPBlocked
	case r.inboundFailed:
		return InboundTCPFault
	}
	return noFault
}

// peerPath is the diagnosis of one address.
type peerPath struct {
	name       string
	id         string // the node that last responded at this address
	dialFailed bool   // the last new connection failed; a firewall may still let established ones pass
	protocol   uint8  // the peer's version if it is incompatible, or 0
	last       FaultKind
	rounds     int // consecutive rounds with the result last
}

func (p *peerPath) record(kind FaultKind) {
	if kind != p.last {
		p.last = kind
		p.rounds = 0
	}
	p.rounds++
}

func (p *peerPath) fault() FaultKind {
	switch {
	case p.rounds >= faultRounds, p.last == SecretMismatch && p.rounds >= mismatchRounds:
		return p.last
	case p.last == ProtocolMismatch, p.last == OutdatedPeer: // the authenticated peer has reported it
		return p.last
	case p.last == InboundTCPFault: // the peer has already waited faultRounds
		return p.last
	}
	return noFault
}

// pathTable holds the state of the diagnosis.
type pathTable struct {
	mu        sync.Mutex
	joinAddrs []string // the resolved cluster-join addresses
	byAddr    map[string]*peerPath
	waiting   map[probeNonce]chan probePacket // UDP probes in flight
}

func (t *pathTable) setJoinAddrs(addrs []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.joinAddrs = addrs
}

func (t *pathTable) isJoinAddr(addr string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Contains(t.joinAddrs, addr)
}

// recordDial stores whether a new connection to addr failed. It ignores an address that is not being diagnosed.
func (t *pathTable) recordDial(addr string, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.byAddr[addr]; p != nil {
		p.dialFailed = err != nil
	}
}

// probeTarget is an address to probe. Only Addr is set for a join address that belongs to no member.
type probeTarget struct {
	Member
	dialFailed bool
}

// targets returns the addresses to probe in this round, and drops the state of addresses that are no longer known.
func (t *pathTable) targets(self Member, members []Member) []probeTarget {
	t.mu.Lock()
	defer t.mu.Unlock()
	known := map[string]Member{}
	liveAt := map[string]string{}
	deadVoters, deadClients := 0, 0 // counted apart, so that departed clients do not displace the other nodes
	for _, addr := range t.joinAddrs {
		known[addr] = Member{Addr: addr}
	}

	for _, m := range members {
		switch {
		case m.Alive:
			known[m.Addr] = m
			liveAt[m.ID] = m.Addr
		case known[m.Addr].Alive:
		case !m.Meta.Client && deadVoters < maxDeadToRejoin:
			known[m.Addr] = m
			deadVoters++
		case m.Meta.Client && !m.Meta.Leaving && deadClients < maxDeadToRejoin:
			known[m.Addr] = m
			deadClients++
		}
	}

	delete(known, self.Addr)
	maps.DeleteFunc(t.byAddr, func(addr string, _ *peerPath) bool { _, ok := known[addr]; return !ok })
	var out []probeTarget
	for addr, m := range known {
		p := t.byAddr[addr]
		if p == nil {
			p = &peerPath{}
			t.byAddr[addr] = p
		}
		p.name = m.Name
		if !m.Alive && liveAt[p.id] != "" {
			p.record(noFault) // a second address of a live member, which is probed at its advertised address
			continue
		}
		out = append(out, probeTarget{m, p.dialFailed})
	}
	return out
}

// diagnoseLoop probes all peers once per diagnoseInterval until shutdown.
func (c *Cluster) diagnoseLoop() {
	for wait := diagnoseInterval; clock.Sleep(c.ctx, clock.Align(wait)); {
		start := time.Now()
		var wg sync.WaitGroup
		for _, target := range c.paths.targets(c.Self(), c.Members()) {
			wg.Go(func() { c.diagnose(target) })
		}
		wg.Wait()
		wait = diagnoseInterval - time.Since(start)
	}
}

// diagnose probes one address over both protocols at the same time and records the result.
func (c *Cluster) diagnose(target probeTarget) {
	var r probeResult
	var ack probePacket
	var wg sync.WaitGroup
	wg.Go(func() { ack, r.udp = c.probeUDP(target.Addr) })
	r.id, r.tcpErr = c.probeTCP(target)
	wg.Wait()
	if errors.Is(r.tcpErr, errSlowPeer) {
		return
	}

	r.inboundFailed = ack.cannotConnect
	if r.udp {
		r.id = ack.node
	}
	outdated := c.isOutdated(r.id)

	c.paths.mu.Lock()
	defer c.paths.mu.Unlock()
	p := c.paths.byAddr[target.Addr]
	p.id = r.id
	p.protocol = 0
	if mismatch, ok := errors.AsType[*protocolError](r.tcpErr); ok {
		p.protocol = mismatch.theirs
	}

	kind := r.classify(target.ID)
	if outdated {
		kind = OutdatedPeer
	}
	p.record(kind)
}

// errSlowPeer means that a round of probes has no result, because the peer is too slow to answer in time.
var errSlowPeer = errors.New("cluster: the peer is slow")

// probeTCP sends a probe frame and returns the ID of the node that responded. It opens a new connection only if the
// existing one or the last dial failed, so a healthy cluster performs no additional handshakes.
func (c *Cluster) probeTCP(target probeTarget) (id string, err error) {
	ctx, cancel := context.WithTimeout(c.ctx, diagnoseInterval)
	defer cancel()
	slow := c.dialer.slow.contains(target.Addr)
	if target.Alive && (slow || !target.dialFailed) {
		ctx, cancel := context.WithTimeout(ctx, diagnoseCall)
		defer cancel()
		if _, err := c.Call(ctx, target.ID, kindProbe, nil); err == nil {
			return target.ID, nil
		}
	}

	if slow {
		return "", errSlowPeer
	}

	conn, err := c.dialer.dial(ctx, target.Addr, kindFrames, "")
	c.paths.recordDial(target.Addr, err)
	if err != nil {
		return "", err
	}

	peer := newPeer(conn)
	defer peer.Close()
	_, err = peer.Call(ctx, kindProbe, nil)
	return peer.ID(), err
}

// handleProbeFrame responds to a probe frame.
func handleProbeFrame(context.Context, string, []byte) ([]byte, error) { return nil, nil }

// probeUDP sends UDP probes to addr until one is acknowledged or diagnoseInterval has passed.
func (c *Cluster) probeUDP(addr string) (ack probePacket, ok bool) {
	probe := probePacket{node: c.advertised().String()}
	_, _ = rand.Read(probe.nonce[:])
	acks := make(chan probePacket, 1)
	c.paths.mu.Lock()
	c.paths.waiting[probe.nonce] = acks
	c.paths.mu.Unlock()
	defer func() {
		c.paths.mu.Lock()
		defer c.paths.mu.Unlock()
		delete(c.paths.waiting, probe.nonce)
	}()

	for range diagnoseInterval / diagnoseResend {
		_, _ = c.transport.WriteTo(probe.encode(), addr) // a local firewall rule causes an error; that is a block too
		select {
		case ack := <-acks:
			return ack, true
		case <-time.After(diagnoseResend):
		case <-c.ctx.Done():
			return probePacket{}, false
		}
	}
	return probePacket{}, false
}

// handleProbePacket acknowledges an authenticated UDP probe, or passes an acknowledgment to the waiting probeUDP.
func (c *Cluster) handleProbePacket(p probePacket, from net.Addr) {
	c.paths.mu.Lock()
	waiting := c.paths.waiting[p.nonce]
	path := c.paths.byAddr[p.node]
	cannotConnect := path != nil && path.fault() == TCPBlocked
	c.paths.mu.Unlock()
	if p.ack {
		select {
		case waiting <- p:
		default: // late, duplicated or replayed
		}
		return
	}

	ack := probePacket{ack: true, cannotConnect: cannotConnect, nonce: p.nonce, node: c.id.ID}
	_, _ = c.packets.WriteTo(c.sealer.seal(nil, ack.encode()), from) // the peer repeats its probe
}

// Wire format of a UDP probe and its acknowledgment, inside a sealed packet:
//
//	0xC0 | version | flags | nonce (8 bytes) | node length | node
//
// The first byte is not a memberlist message type. Later versions may append fields.
const (
	probeMarker    = 0xC0
	probeVersion   = 1
	probeHeaderLen = 12

	probeFlagAck           = 1
	probeFlagCannotConnect = 2
)

type probeNonce [8]byte

type probePacket struct {
	ack           bool
	cannotConnect bool // in an acknowledgment: the sender cannot open a TCP connection to the prober
	nonce         probeNonce
	node          string // the sender's advertised address in a probe, and its ID in an acknowledgment
}

func (p probePacket) encode() []byte {
	var flags byte
	if p.ack {
		flags |= probeFlagAck
	}
	if p.cannotConnect {
		flags |= probeFlagCannotConnect
	}
	b := append([]byte{probeMarker, probeVersion, flags}, p.nonce[:]...)
	b = append(b, byte(len(p.node)))
	return append(b, p.node...)
}

// parseProbePacket decodes the output of encode. ok is false for any other packet.
func parseProbePacket(b []byte) (p probePacket, ok bool) {
	if len(b) < probeHeaderLen || b[0] != probeMarker || b[1] < probeVersion || len(b) < probeHeaderLen+int(b[11]) {
		return p, false
	}
	return probePacket{
		ack: b[2]&probeFlagAck != 0, cannotConnect: b[2]&probeFlagCannotConnect != 0,
		nonce: probeNonce(b[3:]), node: string(b[probeHeaderLen : probeHeaderLen+int(b[11])]),
	}, true
}
