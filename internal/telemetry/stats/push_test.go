package stats

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

// recordedLines returns the lines of a testdata file that was recorded from uWSGI 2.0.21.
func recordedLines(t *testing.T, name string) []string {
	t.Helper()
	text, err := os.ReadFile("testdata/" + name)
	if err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	if len(lines) < 10 {
		t.Fatalf("%s has %d lines", name, len(lines))
	}
	return lines
}

// A StatsDConfig server receives uWSGI's metric names, and its sums are correct after any number of pushes.
func TestStatsDPushSendsCounterDeltas(t *testing.T) {
	server, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()

	var requests atomic.Uint64
	server.SetReadDeadline(time.Now().Add(2 * time.Minute)) // a failure shows up in the read
	turns := make(chan bool)                                // paces the pushes so that no datagram is lost
	now := func() Snapshot {
		<-turns
		n := fullSnapshot()
		n.Requests.Total.Requests = requests.Add(7)
		n.Metrics = []CustomMetric{{"mymetric", -5, false, true}, {"of us all", 1000 + int64(requests.Load()), true, true}, {"theirs", 9, true, false}}
		return n
	}

	ctx, cancel := context.WithCancel(t.Context())
	var pushing sync.WaitGroup
	c := Config{StatsD: []StatsDConfig{{Addr: server.LocalAddr().String(), Prefix: "myapp"}}, PushEvery: time.Millisecond}
	pushing.Go(func() { c.Push(ctx, now, slog.New(slog.DiscardHandler)) })

	kinds, sums := map[string]string{}, map[string]int64{}
	read := func() (last bool) {
		buf := make([]byte, 64<<10)
		n, _, err := server.ReadFrom(buf)
		if err != nil || n > maxDatagramBytes {
			t.Fatalf("a datagram of %d bytes, %v", n, err)
		}

		for line := range strings.SplitSeq(string(buf[:n]), "\n") {
			m := regexp.MustCompile(`^([^:|@\s]+):(-?\d+)\|([cg])$`).FindStringSubmatch(line)
			if m == nil {
				t.Fatalf("%q is not a StatsD line", line)
			}

			var value int64
			fmt.Sscan(m[2], &value)
			kinds[m[1]] = m[3]
			if m[3] == "c" {
				value += sums[m[1]]
			}
			sums[m[1]] = value
			last = m[1] == "myapp.of_us_all"
		}
		return last
	}

	for range 10 {
		turns <- true
		for !read() {
		}
	}

	cancel()
	close(turns)
	pushing.Wait()
	for sums["myapp.worker.0.requests"] < int64(requests.Load()) { // read the final push
		read()
	}

	if got := sums["myapp.worker.0.requests"]; got != int64(requests.Load()) {
		t.Errorf("the server counts %d requests, want %d", got, requests.Load())
	}
	for _, line := range recordedLines(t, "uwsgi-statsd.txt") {
		name, _, _ := strings.Cut(line, ":")
		if kinds[name] == "" && !strings.Contains(name, "worker.1.core.") {
			t.Errorf("metric %s is missing", name)
		}
	}

	if kinds["myapp.theirs"] != "" || kinds["myapp.of_us_all"] != "c" || sums["myapp.of_us_all"] >= 1000 {
		t.Errorf("shared metrics: the unexported one has type %q, the exported one sums to %d", kinds["myapp.theirs"], sums["myapp.of_us_all"])
	}
	if sums["myapp.mymetric"] != -5 {
		t.Errorf("mymetric is %d, want -5", sums["myapp.mymetric"])
	}
}

// StatsDConfig reads a signed gauge value as a delta, so the gauge is first set to 0.
func TestStatsDResetsGaugeBeforeNegativeValue(t *testing.T) {
	if got := (metricSample{value: -5}).formatStatsD("a", 3); got != "a:0|g\na:-5|g" {
		t.Errorf("got %q", got)
	}
}

// Graphite receives every metric that uWSGI sends, in the same format.
func TestCarbonPushMatchesUWSGI(t *testing.T) {
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()

	ctx, cancel := context.WithCancel(t.Context())
	var pushing sync.WaitGroup
	defer pushing.Wait()
	defer cancel()

	now := func() Snapshot {
		n := fullSnapshot()
		n.Sockets[0].Name = "127.0.0.1:3031"
		return n
	}

	c := Config{Carbon: CarbonConfig{Servers: []string{server.Addr().String()}, Every: time.Millisecond, Timeout: time.Minute, Root: "uwsgi", Metrics: true}}
	pushing.Go(func() { c.Push(ctx, now, slog.New(slog.DiscardHandler)) })
	conn, err := server.Accept()
	if err != nil {
		t.Fatal(err)
	}

	text, err := io.ReadAll(conn)
	if err != nil {
		t.Fatal(err)
	}

	host, _ := os.Hostname()
	got := map[string]string{}
	for line := range strings.Lines(string(text)) {
		m := regexp.MustCompile(`^(\S+) (-?\d+) \d{10}\n$`).FindStringSubmatch(line)
		if m == nil {
			t.Fatalf("%q is not a Graphite line", line)
		}
		got[strings.Replace(m[1], "."+host+".", ".host.", 1)] = m[2]
	}

	for _, line := range recordedLines(t, "uwsgi-carbon.txt") {
		if name, _, _ := strings.Cut(line, " "); got[name] == "" {
			t.Errorf("metric %s is missing", name)
		}
	}

	for name, want := range map[string]string{"requests": "1", "tx": "1000", "avg_rt": "3000", "worker1.requests": "1", "mymetric": "5", "rss_size": "16777216"} {
		if got := got["uwsgi.host.127_0_0_1:3031."+name]; got != want {
			t.Errorf("%s is %q, want %s", name, got, want)
		}
	}
}

// carbon-idle-avg determines avg_rt for an interval without requests.
func TestCarbonAverageWhenIdle(t *testing.T) {
	for idle, want := range map[string]string{"last": "avg_rt 3000 ", "zero": "avg_rt 0 ", "none": ""} {
		write := CarbonConfig{IdleAverage: idle, NoWorkers: true}.newEncoder()
		if first := string(write(fullSnapshot(), time.Now())[0]); !strings.Contains(first, "avg_rt 3000 ") {
			t.Errorf("%s: after a request: %s", idle, first)
		}
		second := string(write(fullSnapshot(), time.Now())[0])
		if want == "" && strings.Contains(second, "avg_rt") || !strings.Contains(second, want) {
			t.Errorf("%s: when idle: %s", idle, second)
		}
	}
}

// A server that stops reading must not delay an in-place upgrade, during which leases last only seconds.
func TestPushIsCanceledWhenServerStopsReading(t *testing.T) {
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()

	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		if c, err := server.Accept(); err == nil {
			defer c.Close()
			io.ReadFull(c, make([]byte, 1<<20)) // a failure shows up in the send
			cancel()
			<-t.Context().Done()
		}
	}()

	start := time.Now()
	e := pushTarget{network: "tcp", addr: server.Addr().String()}
	if err := e.send(ctx, time.Minute, [][]byte{make([]byte, 64<<20)}); err == nil {
		t.Error("sending 64 MB succeeded although the server read only 1 MB")
	}
	if elapsed := time.Since(start); elapsed > 30*time.Second {
		t.Errorf("send returned after %v", elapsed)
	}
}

// An unreachable server does not block the pusher and is logged only once.
func TestPushLogsUnreachableServerOnce(t *testing.T) {
	deadAddr := testenv.FreeAddr(t)
	var calls atomic.Int64
	ctx, cancel := context.WithCancel(t.Context())
	now := func() Snapshot {
		if calls.Add(1) == 5 {
			cancel()
		}
		return fullSnapshot()
	}

	var log strings.Builder
	c := Config{Carbon: CarbonConfig{Servers: []string{deadAddr}, Every: time.Millisecond, Timeout: time.Minute}}
	c.Push(ctx, now, slog.New(slog.NewTextHandler(&log, nil)))
	if n := strings.Count(log.String(), "failed to push metrics"); n != 1 {
		t.Errorf("the failure was logged %d times, want 1:\n%s", n, &log)
	}
}
