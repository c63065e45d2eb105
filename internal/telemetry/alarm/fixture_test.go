package alarm

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/telemetry/alarm/report"
	"github.com/cohortd/cohort/internal/testenv/memnet"
)

func TestMain(m *testing.M) {
	for _, name := range []string{"HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy", "ALL_PROXY", "all_proxy"} {
		os.Unsetenv(name) // the in-memory network has no proxy
	}
	os.Exit(m.Run())
}

// syncBuffer is a log buffer that is safe for concurrent use.
type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (b *syncBuffer) Write(line []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.Write(line)
}

func (b *syncBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.String()
}

// fixture is a Manager and a fake error tracker at 10.0.0.9, inside a synctest bubble.
type fixture struct {
	*Manager
	t       *testing.T
	net     *memnet.Net
	tracker *fakeTracker
	logs    syncBuffer   // all log output
	log     *slog.Logger // wrapped by the Manager, like the logger of a node's components
	stop    func()
}

// parseConfig returns a Config with the given alarm definitions.
func parseConfig(t *testing.T, alarms ...string) (c Config) {
	t.Helper()
	for _, text := range alarms {
		s, err := Parse(text)
		if err != nil {
			t.Fatalf("Parse(%q): %v", text, err)
		}
		c.Alarms = append(c.Alarms, s)
	}
	return c
}

// runWithFixture runs f in virtual time. The test fails if it leaks a goroutine.
func runWithFixture(t *testing.T, cfg Config, f func(w *fixture)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &fixture{t: t, net: memnet.New(t), tracker: &fakeTracker{start: time.Now()}}
		own, there := w.net.Host("node", "10.0.0.1"), w.net.Host("tracker", "10.0.0.9")
		listener, err := there.Listen(":80")
		if err != nil {
			t.Fatal(err)
		}

		server := &http.Server{Handler: w.tracker}
		var running sync.WaitGroup
		running.Go(func() { server.Serve(listener) }) // it ends with the test
		base := slog.New(slog.NewTextHandler(&w.logs, nil))

		w.Manager = New(cfg, Deps{
			Log: base, Node: "n1", Version: "v1", Secrets: []string{"the secret of a legion", "abc"},
			Upgrading: func() bool { return false },
			Dial:      func(ctx context.Context, _, addr string) (net.Conn, error) { return own.Dial(ctx, addr) },
		})

		w.log = slog.New(w.WrapLogHandler(base.Handler()))
		ctx, cancel := context.WithCancel(t.Context())
		ready := make(chan struct{})
		running.Go(func() {
			if err := w.Run(ctx, func() { close(ready) }); err != nil {
				t.Errorf("Run = %v", err)
			}
		})

		<-ready
		w.stop = sync.OnceFunc(func() {
			cancel()
			synctest.Wait()
		})
		defer running.Wait()
		defer server.Close()
		defer cancel()
		f(w)
	})
}

// logLines returns the log lines that contain a substring.
func (f *fixture) logLines(with string) (found []string) {
	for line := range strings.Lines(f.logs.String()) {
		if strings.Contains(line, with) {
			found = append(found, line)
		}
	}
	return found
}

func (f *fixture) stats() Stats { return f.Status()[0].Stats }

// badGateway returns the event that a proxy publishes when its upstream is down.
func badGateway() report.Event {
	return report.Event{
		Kind: ServerError, Text: "502 Bad Gateway: connect: connection refused", Location: "node.ini:7",
		Request: &report.Request{Method: "GET", URL: "http://example.com/pay?token=abcdef", Client: "10.1.2.3", Header: map[string]string{"User-Agent": "curl/8", "Authorization": "Basic am9lOndlbGNvbWU="}},
	}
}
