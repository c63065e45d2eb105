package stats

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"
)

const (
	// maxConns limits the concurrent connections on one address.
	mostGuests = 32
	// connTimeout limits the time that a client may take.
	answerWithin = 5 * time.Second
)

// Serve runs a uWSGI stats server on l until ctx is done. It writes the statistics to each connection and then closes
// it.
func (c Config) Serve(ctx context.Context, l net.Listener, now func() Node) error {
	guests := &guests{Listener: l}
	defer context.AfterFunc(ctx, guests.closeAll)()
	var answering sync.WaitGroup
	defer answering.Wait()
	defer guests.closeAll()
	for {
		conn, err := guests.Accept()
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, net.ErrClosed):
			return fmt.Errorf("stats: accept: %w", err)
		case err != nil: // temporary, such as too many open files
			select {
			case <-time.After(100 * time.Millisecond):
			case <-ctx.Done():
			}
			continue
		}
		answering.Go(func() {
			defer conn.Close()
			c.answer(conn, now)
		})
	}
}

// httpResponseHeader is the header that uWSGI sends with stats-http.
const httpHead = "HTTP/1.0 200 OK\r\nConnection: close\r\nAccess-Control-Allow-Origin: *\r\nContent-Type: application/json\r\n\r\n"

func (c Config) answer(conn net.Conn, now func() Node) {
	conn.SetDeadline(time.Now().Add(answerWithin))
	head := ""
	if c.HTTP {
		if _, err := conn.Read(make([]byte, 16<<10)); err != nil { // every request gets the same response, so it is not parsed
			return
		}
		head = httpHead
	}
	text, err := c.JSON(now())
	if err != nil {
		return // encoding can fail only because of a bug
	}
	conn.Write(append([]byte(head), text...)) // fails only if the client has disconnected
}

// MonitoringHandler returns a handler for /metrics, /livez and /readyz. The function unready returns the reason why the
// node should not receive traffic, or "" if it is ready.
func Pages(now func() Node, unready func() string) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", metricsHandler(now))
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "ok\n") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		if why := unready(); why != "" {
			http.Error(w, why, http.StatusServiceUnavailable)
			return
		}
		io.WriteString(w, "ok\n")
	})
	return mux
}

// ServeMonitoring serves HTTP on l until ctx is done. No handler is running when it returns.
func ServePages(ctx context.Context, l net.Listener, pages http.Handler, log *slog.Logger) error {
	var underWay sync.RWMutex // read-locked by each request; the final Lock waits for them and blocks new ones
	server := &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if underWay.TryRLock() {
				defer underWay.RUnlock()
				pages.ServeHTTP(w, r)
			}
		}),
		ReadTimeout: answerWithin, WriteTimeout: 2 * answerWithin, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 16 << 10,
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug),
	}
	defer context.AfterFunc(ctx, func() { server.Close() })()
	err := server.Serve(&guests{Listener: l})
	server.Close()
	underWay.Lock()
	if ctx.Err() == nil {
		return fmt.Errorf("stats: serve %s: %w", l.Addr(), err)
	}
	return nil
}

// limitListener limits the number of open connections. At the limit it closes the oldest one, so idle clients cannot
// block new ones.
type guests struct {
	net.Listener
	mu   sync.Mutex
	here []*guest // oldest first
	over bool
}

type guest struct {
	net.Conn
	of *guests
}

// Accept implements net.Listener.
func (g *guests) Accept() (net.Conn, error) {
	conn, err := g.Listener.Accept()
	if err != nil {
		return nil, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.over {
		conn.Close()
		return nil, net.ErrClosed
	}
	if len(g.here) >= mostGuests {
		g.here[0].Conn.Close()
		g.here = slices.Delete(g.here, 0, 1)
	}
	c := &guest{conn, g}
	g.here = append(g.here, c)
	return c, nil
}

// Close implements net.Conn.
func (c *guest) Close() error {
	g := c.of
	g.mu.Lock()
	g.here = slices.DeleteFunc(g.here, func(o *guest) bool { return o == c })
	g.mu.Unlock()
	return c.Conn.Close()
}

// closeAll closes the listener and all of its connections.
func (g *guests) closeAll() {
	g.Listener.Close()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.over = true
	for _, c := range g.here {
		c.Conn.Close()
	}
}
