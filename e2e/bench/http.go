package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

// A server starts one or more HTTP servers, waits until they are ready, and returns their addresses.
type server func(e *env) (addrs []string, err error)

// serve starts a command as startWithConfig does, and waits until it listens on addr.
func (e *env) serve(addr, config string, command ...string) ([]string, error) {
	if err := e.startWithConfig(config, command...); err != nil {
		return nil, err
	}
	return []string{addr}, e.awaitListeners(addr)
}

func (e *env) awaitListeners(addrs ...string) error {
	return e.await(func(ctx context.Context) error {
		for _, addr := range addrs {
			c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			if err != nil {
				return err
			}
			c.Close()
		}
		return nil
	})
}

// requestPath is the path of every GET request. It names a file, for the servers that serve files.
const requestPath = "/4k"

// expectStatus sends one request with the given header.
func expectStatus(ctx context.Context, addr, header, value string, want int) error {
	status, err := get(ctx, http.DefaultTransport, addr, header, value)
	if err == nil && status != want {
		return fmt.Errorf("%s responded with status %d, want %d", addr, status, want)
	}
	return err
}

func get(ctx context.Context, transport http.RoundTripper, addr, header, value string) (status int, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr+requestPath, nil)
	if err != nil {
		return 0, err
	}
	req.Header.Set(header, value)
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	return resp.StatusCode, err
}

// sequential measures how many times per second do can be called.
func sequential(do func() error) measureFunc {
	return func(d time.Duration) (float64, error) {
		n, started := 0, time.Now()
		for ; time.Since(started) < d; n++ {
			if err := do(); err != nil {
				return 0, err
			}
		}
		return float64(n) / time.Since(started).Seconds(), nil
	}
}

// An httpLoad is a load from wrk, with one thread per address.
type httpLoad struct {
	connections int  // in total; rounded down to a multiple of the number of addresses
	keys        int  // number of values of the X-Key header, from which each request takes a random one; 0 sends none
	refused     bool // the requests must be refused; otherwise they must all succeed

	requestFile string // if set, each request is a random one from this file, in which each ends with a zero byte
	tls         bool
}

// on measures the requests per second of a server under this load.
func (l httpLoad) on(start server) setup {
	return func(e *env) (measureFunc, error) {
		addrs, err := start(e)
		if err != nil {
			return nil, err
		}

		// wrk counts only the statuses from 400 up, and does not distinguish them.
		want := http.StatusOK
		if l.refused {
			want = http.StatusTooManyRequests
		}

		for _, addr := range addrs {
			if err := e.await(func(ctx context.Context) error { return expectStatus(ctx, addr, keyHeader, "key-1", want) }); err != nil {
				return nil, err
			}
		}

		return func(d time.Duration) (float64, error) {
			r, err := l.wrk(e, addrs, d)
			if err != nil {
				return 0, err
			}
			if l.refused {
				// A blocked key is admitted once in each period of its limit.
				if r.requests-r.refused > 1 {
					return 0, fmt.Errorf("only %.0f of %.0f requests were refused", r.refused, r.requests)
				}
				r.refused = 0
			}
			return r.requests / r.seconds, r.check()
		}, nil
	}
}

// wrkScript makes each thread load one server. Its arguments are the number of keys or the request file, and then one port
// per thread.
const wrkScript = `
local threads = 0
function setup(thread)
  threads = threads + 1
  thread:set("id", threads)
end
function init(args)
  local keys = tonumber(args[1])
  wrk.thread.addr = wrk.lookup(wrk.host, args[1 + id])[1]
  math.randomseed(os.time() * 10 + id)
  if not keys then
    local all = {}
    for text in io.open(args[1]):read("*a"):gmatch("[^%z]+") do all[#all + 1] = text end
    request = function() return all[math.random(#all)] end
  elseif keys == 1 then
    wrk.headers["X-Key"] = "key-1"
  elseif keys > 1 then
    local head = "GET " .. wrk.path .. " HTTP/1.1\r\nHost: bench\r\nX-Key: key-"
    request = function() return head .. math.random(keys) .. "\r\n\r\n" end
  end
end
function done(summary)
  local e = summary.errors
  print("result", summary.requests, summary.duration / 1e6, e.status, e.connect + e.read + e.write + e.timeout)
end
`

type wrkResult struct {
	requests, seconds float64
	refused           float64 // responses with a status of 400 or more
	failed            float64 // socket errors and timeouts
}

// check returns an error if a request failed or was refused.
func (r wrkResult) check() error {
	if r.refused+r.failed > 0 {
		return fmt.Errorf("%.0f error statuses and %.0f socket errors in %.0f requests", r.refused, r.failed, r.requests)
	}
	return nil
}

// wrk runs wrk with additional flags.
func (l httpLoad) wrk(e *env, addrs []string, d time.Duration, flags ...string) (r wrkResult, err error) {
	if err := os.WriteFile(e.path("wrk.lua"), []byte(wrkScript), 0o644); err != nil {
		return r, err
	}

	url := "http://" + addrs[0] + requestPath
	if l.tls {
		url = "https://" + addrs[0] + requestPath
	}

	args := append(flags, "-t", strconv.Itoa(len(addrs)), "-c", strconv.Itoa(l.connections), "-d", strconv.Itoa(max(1, int(d.Seconds()))),
		"--timeout", "10", "-s", e.path("wrk.lua"), url, "--", cmp.Or(l.requestFile, strconv.Itoa(l.keys)))
	for _, addr := range addrs {
		_, port, _ := strings.Cut(addr, ":")
		args = append(args, port)
	}

	out, err := exec.CommandContext(e.ctx, "wrk", args...).CombinedOutput()
	if err != nil {
		return r, fmt.Errorf("wrk: %w: %s", err, out)
	}

	_, result, _ := strings.Cut(string(out), "\nresult")
	if _, err := fmt.Sscan(result, &r.requests, &r.seconds, &r.refused, &r.failed); err != nil || r.requests == 0 {
		return r, fmt.Errorf("wrk: %s", out)
	}
	return r, nil
}

// perCPUSecond converts the rate of a single server to requests per second of its CPU time. This estimates throughput on
// a dedicated machine, where the load generator does not compete for CPU.
func perCPUSecond(rate setup) setup {
	return func(e *env) (measureFunc, error) {
		measure, err := rate(e)
		return func(d time.Duration) (float64, error) {
			first, err1 := cpuSeconds(e.procs[0])
			started := time.Now()
			perSecond, err2 := measure(d)
			last, err3 := cpuSeconds(e.procs[0])
			return perSecond * time.Since(started).Seconds() / (last - first), errors.Join(err1, err2, err3)
		}, err
	}
}

// nginx is nginx with the given directives in its http block and in its only location.
func nginx(workers int, http, location string) server {
	return func(e *env) ([]string, error) {
		addr := freeAddr()
		return e.serve(addr, fmt.Sprintf(`daemon off; worker_processes %d; pid DIR/nginx%d.pid; error_log stderr;
events { worker_connections 4096; }
http {
	access_log off; keepalive_requests 100000000; sendfile on; tcp_nopush on; %s
	server { listen %s backlog=4096; location / { %s } }
}`, workers, len(e.procs), http, addr, location), "nginx", "-c")
	}
}

// caddy is Caddy with the given directives in its only site.
func caddy(site string) server {
	return func(e *env) ([]string, error) {
		addr := freeAddr()
		// The site matches any Host header.
		_, port, _ := strings.Cut(addr, ":")
		config := "{\nadmin off\nauto_https off\n}\n:" + port + " {\nbind 127.0.0.1\n" + site + "\n}"
		return e.serve(addr, config, "caddy", "run", "--adapter", "caddyfile", "--config")
	}
}

// uwsgi is uWSGI with two workers behind its HTTP router, and the given plugins and configuration lines.
func uwsgi(plugins string, lines ...string) server {
	return func(e *env) ([]string, error) {
		addr := freeAddr()
		return e.serve(addr, "[uwsgi]\nplugins = http,notfound,"+plugins+"\nhttp = "+addr+"\nhttp-keepalive = 1\nsocket = DIR/uwsgi.sock\n"+
			"master = true\nprocesses = 2\ndisable-logging = true\n"+strings.Join(lines, "\n"), "uwsgi", "--ini")
	}
}

// proxyTo starts an upstream that responds with three bytes, and then the proxy for the upstream's address.
func proxyTo(proxy func(upstream string) server) server {
	return func(e *env) ([]string, error) {
		upstream, err := nginx(1, "", `return 200 "ok\n";`)(e)
		if err != nil {
			return nil, err
		}
		return proxy(upstream[0])(e)
	}
}

// Each proxy keeps enough idle upstream connections for the whole load.
var (
	cohortProxy = proxyTo(func(upstream string) server { return cohortGateway(1, "route-run = proxy:"+upstream) })
	nginxProxy  = proxyTo(func(upstream string) server {
		return nginx(2, "upstream app { server "+upstream+"; keepalive 128; keepalive_requests 100000000; }",
			`proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Connection "";`)
	})
	caddyProxy = proxyTo(func(upstream string) server {
		return caddy("reverse_proxy " + upstream + " {\ntransport http {\nkeepalive_idle_conns_per_host 128\n}\n}")
	})
)

var (
	cohortFile = cohortGateway(1, "static-map = /=DIR")
	nginxFile  = nginx(2, "", "root DIR;")
	caddyFile  = caddy("root * DIR\nfile_server")

	cohortTenRules = cohortGateway(1, "route = ^/a1 return:403", "route = ^/b2/ return:403", "route = \\.php$ return:403", "route-host = ^other return:403",
		"route-user-agent = bot return:403", "route-if = equal:${REQUEST_METHOD};PUT return:403", "route-qs = (^|&)evil= return:403", "route = ^/c/(.*)/d$ rewrite:/$1",
		"route-if = startswith:${PATH_INFO};/admin return:403", "route-remote-addr = ^10\\. return:403", "route-run = return:200")
)

// counterRules increment a counter in a node-local cache for each request, and then run an action.
func counterRules(action string) string {
	return "route = ^" + requestPath + " cacheinc:key=x,value=1,name=lim,expires=0\nroute = ^" + requestPath + " " + action
}

func cohortCounter(action string) server {
	return cohortGateway(1, "cache2 = name=lim,items=100000,blocksize=64,scope=node", counterRules(action))
}

func uwsgiCounter(action string) server {
	return uwsgi("router_cache,router_static", "cache2 = name=lim,items=100000,blocksize=64", counterRules(action))
}
