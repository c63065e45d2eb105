package main

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"time"
)

// A reloadable starts a proxy to upstream. It returns its address, and the command that reloads it. The first
// configuration file of e must contain a match of changedRate.
type reloadable func(e *env, upstream string) (addr string, reload []string, err error)

var changedRate = regexp.MustCompile(`rate=\d+`)

func cohortReloadable(e *env, upstream string) (string, []string, error) {
	c, err := startCohort(e, 3, fmt.Sprintf("limit = name=bench,rate=%d/m", hotLimit), "route-run = limit:bench", "http-to = "+upstream)
	if err != nil {
		return "", nil, err
	}
	return c.http[0], []string{e.binary, "reload", "--data", e.path(c.names[0])}, e.awaitListeners(c.http...)
}

// caddyReloadable changes a response header, because Caddy has no built-in rate limits.
func caddyReloadable(e *env, upstream string) (string, []string, error) {
	addr := freeAddr()
	config := fmt.Sprintf("{\nadmin %s\n}\nhttp://%s {\nbind 127.0.0.1\nheader X-Limit rate=1\nreverse_proxy %s\n}", freeAddr(), addr, upstream)
	_, err := e.serve(addr, config, "caddy", "run", "--adapter", "caddyfile", "--config")
	return addr, []string{"caddy", "reload", "--adapter", "caddyfile", "--config", e.path("config0.ini")}, err
}

// slowestDuringReloads measures the milliseconds of the slowest new request during ten changes of a rate, while an event
// stream, a WebSocket and an upload are open.
func slowestDuringReloads(start reloadable) setup {
	return func(e *env) (measureFunc, error) {
		upstream := httptest.NewServer(http.HandlerFunc(serveLongRequests))
		e.onClose(func() { upstream.Config.Close() }) // upstream.Close would wait for the long requests
		addr, reload, err := start(e, upstream.URL)

		return func(time.Duration) (float64, error) {
			if err := openLongRequests(e, addr); err != nil {
				return 0, err
			}

			exchanges, err := openLoop(e, []string{addr}, 200, func() string { return "key" }, func() error { return changeRates(e, reload) })
			if err != nil {
				return 0, err
			}

			var slowest time.Duration
			for _, x := range exchanges {
				if x.status != http.StatusOK {
					return 0, fmt.Errorf("status %d during a reload", x.status)
				}
				slowest = max(slowest, x.answered.Sub(x.sent))
			}
			return slowest.Seconds() * 1000, nil
		}, err
	}
}

func changeRates(e *env, reload []string) error {
	file := e.path("config0.ini")
	config, err := os.ReadFile(file)
	if err != nil {
		return err
	}

	for i := range 10 {
		if err := os.WriteFile(file, changedRate.ReplaceAll(config, fmt.Appendf(nil, "rate=%d", hotLimit+1+i)), 0o600); err != nil {
			return err
		}
		if out, err := exec.CommandContext(e.ctx, reload[0], reload[1:]...).CombinedOutput(); err != nil {
			return fmt.Errorf("reload: %w: %s", err, out)
		}
		e.sleep(200 * time.Millisecond)
	}
	return nil
}

// openLongRequests starts an event stream, a WebSocket and an upload, which last until e is closed.
func openLongRequests(e *env, addr string) error {
	for _, r := range []struct{ target, header, status string }{
		{"GET /events", "", "200"},
		{"GET /socket", "Connection: Upgrade\r\nUpgrade: websocket\r\n", "101"},
		{"POST /upload", "Expect: 100-continue\r\nContent-Length: 1000\r\n", "100"},
	} {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			return err
		}
		e.onClose(func() { conn.Close() })

		_ = conn.SetDeadline(time.Now().Add(20 * time.Second))
		fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: %s\r\n%s\r\n", r.target, addr, r.header)
		var protocol, status string
		if _, err := fmt.Fscan(conn, &protocol, &status); err != nil {
			return fmt.Errorf("%s: %w", r.target, err)
		}
		if status != r.status {
			return fmt.Errorf("%s: status %s, want %s", r.target, status, r.status)
		}
	}
	return nil
}

// serveLongRequests is the upstream for openLongRequests. Other requests get an empty response.
func serveLongRequests(w http.ResponseWriter, r *http.Request) {
	switch r.URL.Path {
	case "/events":
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprint(w, "data: first\n\n")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	case "/socket":
		w.Header().Set("Connection", "Upgrade")
		w.Header().Set("Upgrade", "websocket")
		w.WriteHeader(http.StatusSwitchingProtocols)
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	case "/upload":
		_, _ = io.Copy(io.Discard, r.Body)
	}
}
