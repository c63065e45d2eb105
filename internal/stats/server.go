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
	// mostGuests is how many connections there are at once on an address.
	mostGuests = 32
	// answerWithin is how long one may take.
	answerWithin = 5 * time.Second
)

// Serve gives uWSGI's statistics to whoever connects, and closes, until ctx ends.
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
			return fmt.Errorf("stats: %w", err)
		case err != nil: // too many files are open: that passes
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

// httpHead is what uWSGI says with stats-http.
const httpHead = "HTTP/1.0 200 OK\r\nConnection: close\r\nAccess-Control-Allow-Origin: *\r\nContent-Type: application/json\r\n\r\n"

func (c Config) answer(conn net.Conn, now func() Node) {
	conn.SetDeadline(time.Now().Add(answerWithin))
	head := ""
	if c.HTTP {
		if _, err := conn.Read(make([]byte, 16<<10)); err != nil { // whatever it asks for, there is one answer
			return
		}
		head = httpHead
	}
	text, err := c.JSON(now())
	if err != nil {
		return // it is a mistake of ours, which the tests would have shown
	}
	conn.Write(append([]byte(head), text...)) // who went away has nobody to be told
}

// Pages answers /metrics, /livez and /readyz. unready says why clients should not come; empty: they may.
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

// ServePages answers HTTP until ctx ends.
func ServePages(ctx context.Context, l net.Listener, pages http.Handler, log *slog.Logger) error {
	var underWay sync.RWMutex // each request reads; the end writes, and so waits for all and lets no other in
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

// guests is a listener with few places. Who comes when all are taken gets that of who came first: so nobody can keep
// others out by saying nothing.
type guests struct {
	net.Listener
	mu   sync.Mutex
	here []*guest // in the order in which they came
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

// closeAll ends the listener and whoever is here.
func (g *guests) closeAll() {
	g.Listener.Close()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.over = true
	for _, c := range g.here {
		c.Conn.Close()
	}
}
