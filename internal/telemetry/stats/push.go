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

// StatsDConfig describes a StatsDConfig server that metrics are pushed to.
type StatsDConfig struct {
	Addr   string
	Prefix string // prefix of metric names; default "uwsgi"
}

// CarbonConfig describes how metrics are pushed to Graphite's Carbon servers.
type CarbonConfig struct {
	Servers        []string
	Every          time.Duration
	Timeout        time.Duration // for one connection
	Root           string        // metric names have the form ROOT.HOST.ID.NAME
	ID             string        // default: the address of the first listener
	DotReplacement string        // replaces the dots in HOST; empty keeps them
	IdleAverage    string        // avg_rt for an interval without requests: "last", "zero" or "none"
	NoWorkers      bool          // omit the per-worker metrics; the node is the only worker
	Metrics        bool          // also send all uWSGI metrics
}

const (
	statsdTimeout    = 3 * time.Second
	finalPushTimeout = 200 * time.Millisecond // short, because shutdown waits for it
	// maxDatagramBytes keeps a datagram within one Ethernet frame. A fragmented datagram is lost if any fragment is.
	maxDatagramBytes = 1432
)

// pushTarget is a StatsDConfig or Carbon server with its push schedule. Its encode function converts a snapshot to packets
// and is not safe for concurrent use.
type pushTarget struct {
	name, network, addr string
	interval, timeout   time.Duration
	pushOnShutdown      bool // push once more at shutdown
	encode              func(n Snapshot, now time.Time) [][]byte
}

// HasPushTargets reports whether any StatsDConfig or Carbon server is configured.
func (c Config) HasPushTargets() bool { return len(c.StatsD)+len(c.Carbon.Servers) > 0 }

// Push sends metrics to all configured servers until ctx is done. Data that a server does not accept in time is
// dropped, not retried.
func (c Config) Push(ctx context.Context, snapshot func() Snapshot, log *slog.Logger) {
	var all []pushTarget
	for _, s := range c.StatsD {
		all = append(all, pushTarget{
			name:           "statsd",
			network:        "udp",
			addr:           s.Addr,
			interval:       c.PushEvery,
			timeout:        statsdTimeout,
			pushOnShutdown: true,
			encode:         s.newEncoder(),
		})
	}

	for _, addr := range c.Carbon.Servers {
		all = append(all, pushTarget{
			name:           "carbon",
			network:        "tcp",
			addr:           addr,
			interval:       c.Carbon.Every,
			timeout:        c.Carbon.Timeout,
			pushOnShutdown: false,
			encode:         c.Carbon.newEncoder(),
		})
	}

	var wg sync.WaitGroup
	for _, e := range all {
		wg.Go(func() { e.run(ctx, snapshot, log.With("protocol", e.name, "addr", e.addr)) })
	}
	wg.Wait()
}

func (t pushTarget) run(ctx context.Context, snapshot func() Snapshot, log *slog.Logger) {
	tick := time.NewTicker(t.interval)
	defer tick.Stop()
	failed := false
	var unsent [][]byte // packets of a push that shutdown canceled; they hold counter deltas, so the final push sends them
	for final := false; !final; {
		sending := ctx
		timeout := t.timeout
		select {
		case <-tick.C:
		case <-ctx.Done():
		}

		if ctx.Err() != nil {
			if !t.pushOnShutdown {
				return
			}
			final = true
			sending = context.WithoutCancel(ctx)
			timeout = finalPushTimeout
		}

		packets := append(unsent, t.encode(snapshot(), time.Now())...)
		err := t.send(sending, timeout, packets)
		if err != nil && sending.Err() != nil {
			unsent = packets
			continue
		}

		unsent = nil
		switch {
		case err != nil && !failed:
			log.Warn("failed to push metrics", "err", err)
		case err == nil && failed:
			log.Info("pushing metrics works again")
		}
		failed = err != nil
	}
}

func (t pushTarget) send(ctx context.Context, timeout time.Duration, packets [][]byte) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, t.network, t.addr)
	if err != nil {
		return err
	}
	defer conn.Close()

	if !t.pushOnShutdown { // only TCP targets can block on write
		defer context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })() // fails only if the connection is closed
	}

	for _, p := range packets {
		if _, err := conn.Write(p); err != nil {
			return err
		}
	}
	return nil
}

// nameSanitizer replaces the characters that delimit a metric name in the StatsDConfig and Carbon protocols.
var nameSanitizer = strings.NewReplacer(":", "_", "|", "_", "@", "_", " ", "_", "\t", "_", "\n", "_", "\r", "_", "\x00", "_")

// newEncoder returns a function that encodes snapshots like uWSGI's plugins/stats_pusher_statsd, except for counters. A
// StatsDConfig server sums the counter values that it receives, so cohort sends the increase since the last push, whereas
// uWSGI sends the total each time.
func (s StatsDConfig) newEncoder() func(Snapshot, time.Time) [][]byte {
	prefix := s.Prefix
	if prefix == "" {
		prefix = "uwsgi"
	}

	last := map[string]int64{}
	return func(snapshot Snapshot, _ time.Time) (packets [][]byte) {
		var packet []byte
		for _, sample := range snapshot.samples() {
			previous, known := last[sample.name]
			last[sample.name] = sample.value
			if !sample.exported {
				continue // another node exports it; the baseline above stays current in case this node takes over
			}

			if sample.shared && !known {
				previous = sample.value // the increase before this binary started has already been reported
			}

			line := sample.formatStatsD(prefix+"."+nameSanitizer.Replace(sample.name), previous)
			if len(packet) > 0 && len(packet)+1+len(line) > maxDatagramBytes {
				packets = append(packets, packet)
				packet = nil
			}

			if len(packet) > 0 {
				packet = append(packet, '\n')
			}
			packet = append(packet, line...)
		}
		return append(packets, packet)
	}
}

func (s metricSample) formatStatsD(name string, previous int64) string {
	switch {
	case s.isCounter:
		return fmt.Sprintf("%s:%d|c", name, s.value-previous)
	case s.value < 0: // StatsDConfig reads a signed gauge value as a delta, so reset the gauge first
		return fmt.Sprintf("%s:0|g\n%s:%d|g", name, name, s.value)
	}
	return fmt.Sprintf("%s:%d|g", name, s.value)
}

// newEncoder returns a function that encodes snapshots like uWSGI's plugins/carbon.
func (c CarbonConfig) newEncoder() func(Snapshot, time.Time) [][]byte {
	var last RequestStats
	var at time.Time
	host, _ := os.Hostname() // empty on error
	if c.DotReplacement != "" {
		host = strings.ReplaceAll(host, ".", c.DotReplacement)
	}

	return func(snapshot Snapshot, now time.Time) [][]byte {
		id := c.ID
		if id == "" && len(snapshot.Sockets) > 0 {
			id = strings.ReplaceAll(snapshot.Sockets[0].Name, ".", "_")
		}

		var out bytes.Buffer
		line := func(name string, value int64) {
			fmt.Fprintf(&out, "%s.%s.%s.%s %d %d\n",
				c.Root, host, strings.ReplaceAll(id, " ", "_"), strings.ReplaceAll(name, " ", "_"), value, now.Unix())
		}

		idle := snapshot.Requests.Total.Requests == last.Total.Requests
		average := snapshot.Requests.Average.Microseconds()
		if idle && c.IdleAverage == "zero" {
			average = 0
		}

		if at.IsZero() {
			at = snapshot.Started
		}

		busy := int64(0) // total request time as a percentage of the interval, capped at 100
		if past := now.Sub(at); past > 0 {
			busy = min(int64(100*(snapshot.Requests.TotalDuration-last.TotalDuration)/past), 100)
		}
		last = snapshot.Requests
		at = now

		load := func(of string) {
			line(of+"rss_size", int64(snapshot.ResidentBytes))
			line(of+"vsz_size", int64(snapshot.VirtualBytes))
			if !idle || c.IdleAverage != "none" {
				line(of+"avg_rt", average)
			}
			line(of+"tx", int64(snapshot.Requests.SentBytes))
			line(of+"busyness", busy)
			line(of+"harakiri", int64(snapshot.DeadlineExceeded))
		}

		line("requests", int64(snapshot.Requests.Total.Requests))
		if !c.NoWorkers {
			line("worker1.requests", int64(snapshot.Requests.Total.Requests))
			load("worker1.")
		}

		load("")
		line("active_workers", 1)
		if c.Metrics {
			for _, sample := range snapshot.samples() {
				if sample.exported {
					line(sample.name, sample.value)
				}
			}
		}
		return [][]byte{out.Bytes()}
	}
}
