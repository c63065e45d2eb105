package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"sync"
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

// A configEdit returns a configuration after the change with the number i.
type configEdit func(e *env, config []byte, i int) []byte

func changeRate(_ *env, config []byte, i int) []byte {
	return changedRate.ReplaceAll(config, fmt.Appendf(nil, "rate=%d", hotLimit+1+i))
}

// addCohortSite adds a static directory and a mount.
func addCohortSite(e *env, config []byte, i int) []byte {
	return fmt.Appendf(config, "\nstatic-map = /static%d=%s\nmount = /app%[1]d=http:127.0.0.1:9\n", i, e.path("site"))
}

// addCaddySite adds the same to the last block of a Caddyfile.
func addCaddySite(e *env, config []byte, i int) []byte {
	open := bytes.TrimRight(config, "}")
	return fmt.Appendf(open, "handle_path /static%d/* {\nroot * %s\nfile_server\n}\nreverse_proxy /app%[1]d/* 127.0.0.1:9\n}", i, e.path("site"))
}

// slowestDuringReloads measures the milliseconds of the slowest new request during ten edits of the configuration, while an
// event stream, a WebSocket and an upload are open.
func slowestDuringReloads(start reloadable, edit configEdit) setup {
	return func(e *env) (measureFunc, error) {
		upstream := httptest.NewServer(http.HandlerFunc(serveLongRequests))
		e.onClose(func() { upstream.Config.Close() }) // upstream.Close would wait for the long requests
		addr, reload, err := start(e, upstream.URL)

		return func(time.Duration) (float64, error) {
			if err := openLongRequests(e, addr); err != nil {
				return 0, err
			}

			return slowestRequest(e, addr, func() error { return reloadTenTimes(e, reload, edit) })
		}, err
	}
}

// slowestRequest returns the milliseconds of the slowest of 200 requests per second, while during runs. All must succeed.
func slowestRequest(e *env, addr string, during func() error) (float64, error) {
	exchanges, err := openLoop(e, []string{addr}, 200, func() string { return "key" }, during)
	if err != nil {
		return 0, err
	}

	var slowest time.Duration
	for _, x := range exchanges {
		if x.status != http.StatusOK {
			return 0, fmt.Errorf("status %d during the change", x.status)
		}
		slowest = max(slowest, x.answered.Sub(x.sent))
	}
	return slowest.Seconds() * 1000, nil
}

func reloadTenTimes(e *env, reload []string, edit configEdit) error {
	file := e.path("config0.ini")
	config, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(e.path("site"), 0o700); err != nil {
		return err
	}

	for i := range 10 {
		config = edit(e, config, i)
		if err := os.WriteFile(file, config, 0o600); err != nil {
			return err
		}
		if out, err := exec.CommandContext(e.ctx, reload[0], reload[1:]...).CombinedOutput(); err != nil {
			return fmt.Errorf("reload: %w: %s", err, out)
		}
		e.sleep(200 * time.Millisecond)
	}
	return nil
}

// balancerConfig takes the address of HAProxy, and those of three nodes.
const balancerConfig = `listen cohort
    bind %s
    mode http
    balance roundrobin
    timeout connect 1s
    timeout client 60s
    timeout server 60s
    option httpchk GET /ping
    default-server check inter 1s
    server n1 %s
    server n2 %s
    server n3 %s
`

// slowestDuringUpgrade measures the milliseconds of the slowest short request while three nodes behind HAProxy are upgraded with the
// given flags. Five event streams begin every second.
func slowestDuringUpgrade(flags ...string) setup {
	return func(e *env) (measureFunc, error) {
		upstream := httptest.NewServer(http.HandlerFunc(serveLongRequests))
		e.onClose(func() { upstream.Config.Close() }) // upstream.Close would wait for the streams
		c, err := startCohort(e, 3, "route = ^/ping$ health:", "http-to = "+upstream.URL)
		if err != nil {
			return nil, err
		}

		addr := freeAddr()
		_, err = e.serve(addr, fmt.Sprintf(balancerConfig, addr, c.http[0], c.http[1], c.http[2]), "haproxy", "-db", "-f")

		upgrade := func() error {
			args := append([]string{"upgrade", "--all", "--settle", "0", "--data", e.path(c.names[0])}, flags...)
			if out, err := exec.CommandContext(e.ctx, e.binary, args...).CombinedOutput(); err != nil {
				return fmt.Errorf("upgrade: %w: %s", err, out)
			}
			return nil
		}

		return func(time.Duration) (float64, error) {
			defer startStreams(e, addr)()
			e.sleep(3 * time.Second) // HAProxy has checked every node
			return slowestRequest(e, addr, upgrade)
		}, err
	}
}

// startStreams opens five event streams per second, until stop is called. An upgrade may abort them.
func startStreams(e *env, addr string) (stop func()) {
	ctx, cancel := context.WithCancel(e.ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			wg.Go(func() {
				request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr+"/events", nil) // the URL is valid
				if resp, err := http.DefaultClient.Do(request); err == nil {
					_, _ = io.Copy(io.Discard, resp.Body)
					resp.Body.Close()
				}
			})
		}
	})

	return func() {
		cancel()
		wg.Wait()
	}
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
