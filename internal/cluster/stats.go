package cluster

import (
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// Stats holds the counters of the cluster port since Open.
type Stats struct {
	PacketsRefused   uint64 // UDP packets that failed authentication
	PacketsDropped   uint64 // UDP packets dropped because the queue was full
	Pending          int    // handshakes currently in progress
	HandshakesFailed uint64 // wrong secret, or invalid TLS
	Silent           uint64 // connections that sent no data
	Evicted          uint64 // connections closed because too many handshakes were pending
	UnknownBytes     uint64 // connections that started with neither TLS nor a plain request
	Foreign          uint64 // connections from a different cluster with the same secret
	Plain            uint64 // plain requests served
	PlainRefused     uint64 // plain requests rejected
	FramesOut        uint64 // frames sent
	WritesOut        uint64 // writes that carried those frames
	FramesIn         uint64 // frames received
	SendsDropped     uint64 // one-way frames that could not be sent
	Dials            uint64 // frame connections established
	DialsFailed      uint64 // failed attempts to establish one
	GossipIn         uint64 // announcements received
	GossipNew        uint64 // received announcements that were new to this node
}

type portCounters struct {
	packetsRefused, packetsDropped   atomic.Uint64
	handshakes, silent, evicted      atomic.Uint64
	unknownBytes, foreign            atomic.Uint64
	plain, plainRefused              atomic.Uint64
	framesOut, writesOut, framesIn   atomic.Uint64
	sendsDropped, dials, dialsFailed atomic.Uint64
	gossipIn, gossipNew              atomic.Uint64
}

// Stats returns the current counters.
func (c *Cluster) Stats() Stats {
	n := &c.counters
	return Stats{
		PacketsRefused: n.packetsRefused.Load(), PacketsDropped: n.packetsDropped.Load(),
		Pending: c.handshakes.len(), HandshakesFailed: n.handshakes.Load(), Silent: n.silent.Load(), Evicted: n.evicted.Load(),
		UnknownBytes: n.unknownBytes.Load(), Foreign: n.foreign.Load(),
		Plain: n.plain.Load(), PlainRefused: n.plainRefused.Load(),
		FramesOut: n.framesOut.Load(), WritesOut: n.writesOut.Load(), FramesIn: n.framesIn.Load(),
		SendsDropped: n.sendsDropped.Load(), Dials: n.dials.Load(), DialsFailed: n.dialsFailed.Load(),
		GossipIn: n.gossipIn.Load(), GossipNew: n.gossipNew.Load(),
	}
}

// rateLimitedLog aggregates an event that may occur thousands of times per second into an occasional warning.
type rateLimitedLog struct {
	mu       sync.Mutex
	count    int
	from     net.Addr
	err      error
	throttle clock.Throttle
}

// rateLimitedLogInterval is the minimum time between two warnings of one rateLimitedLog.
const rateLimitedLogInterval = 30 * time.Second

func (l *rateLimitedLog) record(from net.Addr, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.count++
	l.from = from
	l.err = err
}

// flush logs the events recorded since the last warning, unless that warning was too recent.
func (l *rateLimitedLog) flush(log *slog.Logger, msg string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.count == 0 || !l.throttle.Allow(rateLimitedLogInterval) {
		return
	}
	log.Warn(msg, "count", l.count, "last_from", l.from.String(), "err", l.err)
	l.count = 0
}
