package stats

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"time"
)

// StatsD is a server that gets numbers by its protocol, each few seconds.
type StatsD struct {
	Addr   string
	Prefix string // of names; empty: uwsgi
}

// Carbon is what Graphite's servers get, and how.
type Carbon struct {
	Servers   []string
	Every     time.Duration
	Timeout   time.Duration // of a connection
	Root      string        // names are ROOT.HOST.ID.NAME
	ID        string        // empty: the first address of clients
	Dots      string        // stands for the dots of HOST; empty: they stay
	Idle      string        // what avg_rt is when nobody came: last, zero, none
	NoWorkers bool          // without those of the worker, which is the node
	Metrics   bool          // with all of uWSGI's metrics
}

const (
	sendTime = 3 * time.Second
	lastTime = 200 * time.Millisecond // at the end, when everybody waits
	// datagram is what fits into one of Ethernet: a longer one is lost as a whole when a part of it is.
	datagram = 1432
)

// errand is one server and what it gets. write gives the packets for how the node is now; it is called by one goroutine.
type errand struct {
	name, network, addr string
	every, limit        time.Duration
	last                bool // what came since the last time is sent at the end, too
	write               func(n Node, now time.Time) [][]byte
}

// Pushes says whether anybody gets numbers.
func (c Config) Pushes() bool { return len(c.StatsD)+len(c.Carbon.Servers) > 0 }

// Push sends numbers to all servers until ctx ends. Nobody waits for it: what a server does not take in
// time it does not get, and nothing is kept for later.
func (c Config) Push(ctx context.Context, now func() Node, log *slog.Logger) {
	var all []errand
	for _, s := range c.StatsD {
		all = append(all, errand{"statsd", "udp", s.Addr, c.PushEvery, sendTime, true, s.writer()})
	}
	for _, addr := range c.Carbon.Servers {
		all = append(all, errand{"carbon", "tcp", addr, c.Carbon.Every, c.Carbon.Timeout, false, c.Carbon.writer()})
	}
	var wg sync.WaitGroup
	for _, e := range all {
		wg.Go(func() { e.run(ctx, now, log.With("to", e.name, "addr", e.addr)) })
	}
	wg.Wait()
}

func (e errand) run(ctx context.Context, now func() Node, log *slog.Logger) {
	tick := time.NewTicker(e.every)
	defer tick.Stop()
	failed := false
	var kept [][]byte // what was called off before any of it was sent: it counts what has come since the last time
	for over := false; !over; {
		sending, limit := ctx, e.limit
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			if !e.last {
				return
			}
			over, sending, limit = true, context.WithoutCancel(ctx), lastTime
		}
		packets := append(kept, e.write(now(), time.Now())...)
		err := e.send(sending, limit, packets)
		if err != nil && sending.Err() != nil {
			kept = packets
			continue
		}
		kept = nil
		switch {
		case err != nil && !failed:
			log.Warn("statistics not sent", "err", err)
		case err == nil && failed:
			log.Info("statistics are sent again")
		}
		failed = err != nil
	}
}

func (e errand) send(ctx context.Context, limit time.Duration, packets [][]byte) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, e.network, e.addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	if !e.last { // datagrams take no time
		defer context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })() //nolint:errcheck // then there is none
	}
	for _, p := range packets {
		if _, err := conn.Write(p); err != nil {
			return err
		}
	}
	return nil
}

// unsafeNames are what ends a name in either protocol.
var unsafeNames = strings.NewReplacer(":", "_", "|", "_", "@", "_", " ", "_", "\t", "_", "\n", "_", "\r", "_", "\x00", "_")

// writer makes lines as uWSGI's pusher has them (plugins/stats_pusher_statsd), but for numbers that grow. A server adds up
// what it gets of those: so here it gets what has come since the last time, and there the whole again and again.
func (s StatsD) writer() func(Node, time.Time) [][]byte {
	prefix := s.Prefix
	if prefix == "" {
		prefix = "uwsgi"
	}
	last := map[string]int64{}
	return func(n Node, _ time.Time) (packets [][]byte) {
		var packet []byte
		for _, f := range n.figures() {
			was, known := last[f.name]
			last[f.name] = f.value
			if !f.told {
				continue // another node does; should this one have to, it goes on from here
			}
			if f.shared && !known {
				was = f.value // it grew before this program was there
			}
			line := f.statsd(prefix+"."+unsafeNames.Replace(f.name), was)
			if len(packet) > 0 && len(packet)+1+len(line) > datagram {
				packets, packet = append(packets, packet), nil
			}
			if len(packet) > 0 {
				packet = append(packet, '\n')
			}
			packet = append(packet, line...)
		}
		return append(packets, packet)
	}
}

func (f figure) statsd(name string, was int64) string {
	switch {
	case f.grows:
		return fmt.Sprintf("%s:%d|c", name, f.value-was)
	case f.value < 0: // a sign would mean a difference
		return fmt.Sprintf("%s:0|g\n%s:%d|g", name, name, f.value)
	}
	return fmt.Sprintf("%s:%d|g", name, f.value)
}

// writer makes the lines of uWSGI's plugin (plugins/carbon).
func (c Carbon) writer() func(Node, time.Time) [][]byte {
	var last Load
	var at time.Time
	host, _ := os.Hostname() // without a name it has none
	if c.Dots != "" {
		host = strings.ReplaceAll(host, ".", c.Dots)
	}
	return func(n Node, now time.Time) [][]byte {
		id := c.ID
		if id == "" && len(n.Sockets) > 0 {
			id = strings.ReplaceAll(n.Sockets[0].Name, ".", "_")
		}
		var out bytes.Buffer
		line := func(name string, value int64) {
			fmt.Fprintf(&out, "%s.%s.%s.%s %d %d\n", c.Root, host, strings.ReplaceAll(id, " ", "_"), strings.ReplaceAll(name, " ", "_"), value, now.Unix())
		}
		idle := n.Load.Total.Requests == last.Total.Requests
		average := n.Load.Average.Microseconds()
		if idle && c.Idle == "zero" {
			average = 0
		}
		if at.IsZero() {
			at = n.Began
		}
		busy := int64(0) // percent of the time since then, as if requests came one after the other
		if past := now.Sub(at); past > 0 {
			busy = min(int64(100*(n.Load.Took-last.Took)/past), 100)
		}
		last, at = n.Load, now

		load := func(of string) {
			line(of+"rss_size", int64(n.Resident))
			line(of+"vsz_size", int64(n.Mapped))
			if !idle || c.Idle != "none" {
				line(of+"avg_rt", average)
			}
			line(of+"tx", int64(n.Load.Sent))
			line(of+"busyness", busy)
			line(of+"harakiri", int64(n.Overdue))
		}
		line("requests", int64(n.Load.Total.Requests))
		if !c.NoWorkers {
			line("worker1.requests", int64(n.Load.Total.Requests))
			load("worker1.")
		}
		load("")
		line("active_workers", 1)
		if c.Metrics {
			for _, f := range n.figures() {
				if f.told {
					line(f.name, f.value)
				}
			}
		}
		return [][]byte{out.Bytes()}
	}
}
