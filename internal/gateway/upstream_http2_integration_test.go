//go:build integration

package gateway

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/router"
)

// A realHTTP2Server is a server that offers HTTP/2 at url. It passes /app/ to an application, and otherwise responds with
// 200. It logs a line for each request, which contains the protocol and the target.
type realHTTP2Server struct {
	url, log string
	reload   func()
}

// realHTTP2Servers have the address of the application as an argument.
var realHTTP2Servers = map[string]func(t *testing.T, app string) realHTTP2Server{"nginx": startHTTP2Nginx, "Caddy": startHTTP2Caddy}

const noApp = "127.0.0.1:1"

// writeServerConfig writes the configuration of a server to a directory that its workers can read.
func writeServerConfig(t *testing.T, dir, addr, text string) (path string) {
	_, files := trustedCert(t)
	os.Chmod(filepath.Dir(dir), 0o755)
	os.Chmod(dir, 0o755)
	_, port, _ := strings.Cut(addr, ":")
	path = filepath.Join(dir, "config")
	text = strings.NewReplacer("DIR", dir, "PORT", port, "CERT", files.Cert, "KEY", files.Key).Replace(text)
	must(t, os.WriteFile(path, []byte(text), 0o644))
	return path
}

// startHTTP2Nginx starts nginx with its default of 1,000 requests for each connection.
func startHTTP2Nginx(t *testing.T, app string) realHTTP2Server {
	dir, addr := t.TempDir(), testenv.FreeAddr(t)
	config := writeServerConfig(t, dir, addr, `daemon off; pid "DIR/pid"; error_log stderr warn;
events { worker_connections 1000; }
http {
	log_format plain '$server_protocol $request_uri'; access_log "DIR/log" plain;
	client_body_temp_path "DIR/1"; proxy_temp_path "DIR/2"; uwsgi_temp_path "DIR/3"; fastcgi_temp_path "DIR/4"; scgi_temp_path "DIR/5";
	server {
		listen 127.0.0.1:PORT ssl http2; ssl_certificate "CERT"; ssl_certificate_key "KEY";
		location / { return 200 ok; }
		location /app/ { proxy_pass http://`+app+`; proxy_buffering off; }
	}
}`)
	runServer(t, addr, testenv.RequireProgram(t, "nginx"), "-e", "stderr", "-c", config)

	return realHTTP2Server{"https://" + addr, filepath.Join(dir, "log"), func() {
		text, err := os.ReadFile(filepath.Join(dir, "pid"))
		must(t, err)
		var pid int
		_, err = fmt.Sscan(string(text), &pid)
		must(t, err)
		must(t, syscall.Kill(pid, syscall.SIGHUP))
	}}
}

func startHTTP2Caddy(t *testing.T, app string) realHTTP2Server {
	dir, addr := t.TempDir(), testenv.FreeAddr(t)
	t.Setenv("XDG_CONFIG_HOME", dir)
	t.Setenv("XDG_DATA_HOME", dir)
	config := writeServerConfig(t, dir, addr, `{
	admin `+testenv.FreeAddr(t)+`
	auto_https off
	servers {
		protocols h1 h2
	}
}
:PORT {
	bind 127.0.0.1
	tls "CERT" "KEY"
	log {
		output file "DIR/log"
	}
	route {
		reverse_proxy /app/* `+app+`
		respond ok
	}
}`)
	caddy := testenv.RequireProgram(t, "caddy")
	runServer(t, addr, caddy, "run", "--adapter", "caddyfile", "--config", config)

	return realHTTP2Server{"https://" + addr, filepath.Join(dir, "log"), func() {
		if out, err := exec.Command(caddy, "reload", "--force", "--adapter", "caddyfile", "--config", config).CombinedOutput(); err != nil {
			t.Errorf("caddy reload: %v\n%s", err, out)
		}
	}}
}

// loggedRequests waits until the log has n lines. It returns how often each path /request/ID/ was served in HTTP/2.
func (s realHTTP2Server) loggedRequests(n int) map[string]int {
	var text []byte
	for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		text, _ = os.ReadFile(s.log)
		if strings.Count(string(text), "/request/") >= n {
			break
		}
	}

	counts := map[string]int{}
	for line := range strings.Lines(string(text)) {
		if _, rest, ok := strings.Cut(line, "/request/"); ok && strings.Contains(line, "HTTP/2.0") {
			id, _, _ := strings.Cut(rest, "/")
			counts[id]++
		}
	}
	return counts
}

func TestNoPostFailsOrArrivesTwiceAtRealHTTP2Servers(t *testing.T) {
	for name, start := range realHTTP2Servers {
		t.Run(name, func(t *testing.T) {
			server := start(t, noApp)
			site, _ := newSiteWith(t, loopbackConfig(), router.Config{}, slog.New(slog.NewTextHandler(t.Output(), nil)), "route-run = proxy:"+server.url)

			var sent atomic.Int64
			var stop atomic.Bool
			var clients sync.WaitGroup
			finish := func() {
				stop.Store(true)
				clients.Wait()
			}
			defer finish()
			for client := range 150 { // more than nginx's 128 streams
				body := strings.Repeat("x", []int{0, 1000, 20000}[client%3])
				clients.Go(func() {
					for !stop.Load() {
						id := sent.Add(1)
						if got := sendBody(site, "POST", fmt.Sprintf("/request/%d/", id), body); got.Code != http.StatusOK {
							t.Errorf("request %d with %d bytes got status %d", id, len(body), got.Code)
							stop.Store(true)
						}
					}
				})
			}

			for reloads := 0; reloads < 5 && !stop.Load(); reloads++ {
				for next := sent.Load() + 3000; sent.Load() < next && !stop.Load(); {
					time.Sleep(10 * time.Millisecond)
				}
				server.reload()
			}
			time.Sleep(500 * time.Millisecond) // for the last reload to take effect
			finish()

			counts := server.loggedRequests(int(sent.Load()))
			for id := range sent.Load() {
				if n := counts[fmt.Sprint(id+1)]; n != 1 {
					t.Fatalf("request %d of %d arrived %d times in HTTP/2", id+1, sent.Load(), n)
				}
			}
		})
	}
}

// There are more long requests than the 128 streams of nginx and the 250 of Caddy.
func TestSlowClientsLongRequestsAndCancellationsFailNoOtherAtRealHTTP2Servers(t *testing.T) {
	const long, slow, canceled = 300, 20, 1200
	for name, start := range realHTTP2Servers {
		t.Run(name, func(t *testing.T) {
			arrived := make(chan struct{}, long+slow)
			finish, release := context.WithCancel(t.Context())
			app := schemeUpstream(t, "http", func(w http.ResponseWriter, r *http.Request) {
				arrived <- struct{}{}
				if r.URL.Path == "/app/endless" {
					io.Copy(w, infiniteReader{})
				}
				select {
				case <-finish.Done():
				case <-r.Context().Done():
				}
			})
			site, h := newSite(t, burstConfig(), "route-run = proxy:"+start(t, strings.TrimPrefix(app, "http://")).url)
			h.spool.ResponseCapacity = 0

			var clients sync.WaitGroup
			defer clients.Wait()
			defer release()
			for range slow {
				clients.Go(func() { stallOn(finish, site, "/app/endless") })
			}
			for range long {
				clients.Go(func() {
					if got := sendBody(site, "POST", "/app/long", ""); got.Code != http.StatusOK {
						t.Errorf("a long request got status %d", got.Code)
					}
				})
			}
			awaitEvents(t, arrived, long+slow, "requests have arrived")

			for range canceled {
				ctx, cancel := context.WithCancel(finish)
				clients.Go(func() { stallOn(ctx, site, "/app/long") })
				awaitEvents(t, arrived, 1, "requests have arrived")
				cancel()
				if got := sendBody(site, "POST", "/", "x"); got.Code != http.StatusOK {
					t.Fatalf("a short request got status %d", got.Code)
				}
			}
		})
	}
}

// nginx ends an HTTP/2 connection, with all its streams, if one request has a field of more than 8 KiB.
func TestLargeHeaderEndsNoSharedConnectionToNginx(t *testing.T) {
	site, _ := newSite(t, loopbackConfig(), "route-run = proxy:"+startHTTP2Nginx(t, noApp).url)
	for size, want := range map[int]int{7900: http.StatusOK, 20000: http.StatusBadRequest} {
		if got := sendBody(site, "POST", "/", "x", "X-Large", strings.Repeat("~", size)); got.Code != want {
			t.Errorf("a header of %d bytes got status %d, want %d", size, got.Code, want)
		}
	}
}
