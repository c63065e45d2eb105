package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// httpServer describes how to start an HTTP server under test. Its directory contains the files "4k" and "3", named
// after their sizes.
type httpServer struct {
	name string
	path string // request path
	run  func(dir, addr string) (*exec.Cmd, error)
}

// benchThroughput compares the requests per second of two servers, using wrk with one thread and 64 keep-alive
// connections.
func benchThroughput(ours, peer httpServer, goal float64) func(rounds int, duration time.Duration) ([]float64, float64, error) {
	return benchServers(ours, peer, goal, func(url string, _ int, duration time.Duration) (float64, error) { return wrk(url, duration) })
}

// benchCPUEfficiency is like benchThroughput but compares requests per second of server CPU time. This estimates
// throughput on a dedicated machine, where the load generator does not compete for CPU.
func benchCPUEfficiency(ours, peer httpServer, goal float64) func(rounds int, duration time.Duration) ([]float64, float64, error) {
	return benchServers(ours, peer, goal, func(url string, pid int, duration time.Duration) (float64, error) {
		before, started := cpuTime(pid), time.Now()
		rate, err := wrk(url, duration)
		return rate * time.Since(started).Seconds() / (cpuTime(pid) - before).Seconds(), err
	})
}

func benchServers(
	ours, peer httpServer, goal float64, rate func(url string, pid int, duration time.Duration) (float64, error),
) func(rounds int, duration time.Duration) ([]float64, float64, error) {
	return func(rounds int, duration time.Duration) ([]float64, float64, error) {
		dir, remove, err := makeDocRoot()
		if err != nil {
			return nil, 0, err
		}
		defer remove()
		ratios, err := compareServers(dir, []httpServer{ours, peer}, rounds, func(url string, pid int) (float64, error) { return rate(url, pid, duration) })
		return ratios, goal, err
	}
}

// makeDocRoot creates a temporary directory with the files that the servers serve.
func makeDocRoot() (dir string, remove func(), err error) {
	dir, err = os.MkdirTemp("", "cohort-bench-")
	if err != nil {
		return "", nil, err
	}
	remove = func() { os.RemoveAll(dir) }
	err = errors.Join(os.Chmod(dir, 0o755), // nginx workers run as another user
		os.WriteFile(filepath.Join(dir, "4k"), []byte(strings.Repeat("x", 4096)), 0o644),
		os.WriteFile(filepath.Join(dir, "3"), []byte("ok\n"), 0o644))
	if err != nil {
		remove()
	}
	return dir, remove, err
}

// compareServers starts both servers, measures them alternately with rate, and returns the ratio of the first to the
// second for each round.
func compareServers(dir string, pair []httpServer, rounds int, rate func(url string, pid int) (float64, error)) (ratios []float64, err error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var urls []string
	var pids []int
	for _, s := range pair {
		url, pid, stop, err := s.start(ctx, dir)
		if err != nil {
			return nil, err
		}
		defer stop()
		urls, pids = append(urls, url), append(pids, pid)
	}
	for range rounds {
		var rates [2]float64
		for i, url := range urls {
			if rates[i], err = rate(url, pids[i]); err != nil {
				return nil, fmt.Errorf("%s: %w", pair[i].name, err)
			}
		}
		fmt.Printf("  %s %.0f/s | %s %.0f/s\n", pair[0].name, rates[0], pair[1].name, rates[1])
		ratios = append(ratios, rates[0]/rates[1])
	}
	return ratios, nil
}

// start starts the server and waits until it accepts connections. It runs until stop is called.
func (s httpServer) start(ctx context.Context, dir string) (url string, pid int, stop func(), err error) {
	addr := freeAddr()
	cmd, err := s.run(dir, addr)
	if err != nil {
		return "", 0, nil, err
	}
	log, err := os.Create(filepath.Join(dir, s.name+".log")) // a file, because reading a pipe would cost this process CPU time
	if err != nil {
		return "", 0, nil, err
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	cmd.WaitDelay = time.Second
	if err := cmd.Start(); err != nil {
		return "", 0, nil, fmt.Errorf("start %s: %w", s.name, err)
	}
	stop = func() {
		cmd.Process.Signal(os.Interrupt)
		time.AfterFunc(5*time.Second, func() { cmd.Process.Kill() })
		cmd.Wait() // the exit status is irrelevant
	}
	for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(20 * time.Millisecond) {
		c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		if err == nil {
			c.Close()
			return "http://" + addr + s.path, cmd.Process.Pid, stop, nil
		}
		if time.Now().After(deadline) {
			stop()
			output, _ := os.ReadFile(log.Name())
			return "", 0, nil, fmt.Errorf("%s is not listening: %w\n%s", s.name, err, output)
		}
	}
}

// cpuTime returns the CPU time used by a process and its descendants, with a resolution of 10 ms (see stat in proc(5)).
func cpuTime(pid int) time.Duration {
	var ticks int
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0 // the process has exited
	}
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	for _, f := range fields[11:13] { // utime, stime
		n, _ := strconv.Atoi(f) // the fields are always numeric
		ticks += n
	}
	all := time.Duration(ticks) * time.Second / 100
	children, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
	for _, file := range children {
		list, _ := os.ReadFile(file) // the thread may have exited
		for _, child := range strings.Fields(string(list)) {
			id, _ := strconv.Atoi(child)
			all += cpuTime(id)
		}
	}
	return all
}

var perSecond = regexp.MustCompile(`Requests/sec:\s+([\d.]+)`)

// wrk runs wrk and returns the requests per second. Any failed request is an error.
func wrk(url string, duration time.Duration) (float64, error) {
	out, err := exec.Command("wrk", "-t1", "-c64", "-d"+strconv.Itoa(max(1, int(duration.Seconds())))+"s", url).CombinedOutput()
	if err != nil {
		return 0, fmt.Errorf("wrk: %w: %s", err, out)
	}
	m := perSecond.FindSubmatch(out)
	if m == nil || strings.Contains(string(out), "Non-2xx") || strings.Contains(string(out), "Socket errors") {
		return 0, fmt.Errorf("wrk: %s", out)
	}
	return strconv.ParseFloat(string(m[1]), 64)
}

// cohortServer describes a cohort node with extra configuration lines, in which DIR expands to the document root.
func cohortServer(name, path string, lines ...string) httpServer {
	return httpServer{name, path, func(dir, addr string) (*exec.Cmd, error) {
		binary := filepath.Join(dir, "cohort")
		if _, err := os.Stat(binary); err != nil {
			build := exec.Command("go", "build", "-trimpath", "-ldflags", "-s -w", "-o", binary, "./cmd/cohort")
			build.Dir, build.Env = "../..", append(os.Environ(), "CGO_ENABLED=0")
			if out, err := build.CombinedOutput(); err != nil {
				return nil, fmt.Errorf("build cohort: %w: %s", err, out)
			}
		}
		data, err := os.MkdirTemp(dir, "data-")
		if err != nil {
			return nil, err
		}
		text := "[cohort]\nhttp-socket = " + addr + "\ndisable-logging = true\n" + strings.Join(lines, "\n") + "\n"
		ini := data + ".ini"
		if err := os.WriteFile(ini, []byte(strings.ReplaceAll(text, "DIR", dir)), 0o644); err != nil {
			return nil, err
		}
		return exec.Command(binary, "run", ini, "--data", data), nil
	}}
}

var (
	ourFile      = cohortServer("cohort", "/4k", "static-map = /=DIR")
	ourCount     = cohortServer("cohort", "/lim", cohortCounterConfig, "route = ^/lim static:DIR/3")
	ourCountOnly = cohortServer("cohort", "/lim", cohortCounterConfig, "route = ^/lim return:200")
	ourPlain     = cohortServer("no rules", "/x", "route-run = return:200")
	ourTenRules  = cohortServer("ten rules", "/x", "route = ^/a1 return:403", "route = ^/b2/ return:403", "route = \\.php$ return:403", "route-host = ^other return:403",
		"route-user-agent = bot return:403", "route-if = equal:${REQUEST_METHOD};PUT return:403", "route-qs = (^|&)evil= return:403", "route = ^/c/(.*)/d$ rewrite:/$1",
		"route-if = startswith:${PATH_INFO};/admin return:403", "route-remote-addr = ^10\\. return:403", "route-run = return:200")

	nginxFile  = nginxServer("/4k", "root DIR;")
	nginxPlain = nginxServer("/lim", "location / { return 200; }")
	caddyFile  = httpServer{"caddy", "/4k", func(dir, addr string) (*exec.Cmd, error) {
		conf := filepath.Join(dir, "Caddyfile")
		text := "{\n\tadmin off\n\tauto_https off\n}\nhttp://" + addr + " {\n\troot * " + dir + "\n\tfile_server\n}\n"
		return exec.Command("caddy", "run", "--config", conf, "--adapter", "caddyfile"), os.WriteFile(conf, []byte(text), 0o644)
	}}
	uwsgiCount     = uwsgiServer("static:DIR/3")
	uwsgiCountOnly = uwsgiServer("return:200")
)

// Configuration that increments a counter in a node-local cache for each request. uwsgiServer uses the same rule.
const (
	counterRule         = "route = ^/lim cacheinc:key=x,value=1,name=lim,expires=0"
	cohortCounterConfig = "cache2 = name=lim,items=100000,blocksize=64,scope=node\n" + counterRule
)

// nginxServer describes nginx with the given directives in its server block and, optionally, in its http block.
func nginxServer(path, server string, http ...string) httpServer {
	return httpServer{"nginx", path, func(dir, addr string) (*exec.Cmd, error) {
		conf := filepath.Join(dir, "nginx.conf")
		text := "daemon off; worker_processes 2; pid DIR/nginx.pid; error_log DIR/nginx.log;\nevents { worker_connections 1024; }\n" +
			"http { access_log off; keepalive_requests 100000000; sendfile on; tcp_nopush on; " + strings.Join(http, " ") +
			" server { listen " + addr + "; " + server + " } }\n"
		return exec.Command("nginx", "-c", conf), os.WriteFile(conf, []byte(strings.ReplaceAll(text, "DIR", dir)), 0o644)
	}}
}

func uwsgiServer(action string) httpServer {
	return httpServer{"uwsgi", "/lim", func(dir, addr string) (*exec.Cmd, error) {
		ini := filepath.Join(dir, "uwsgi.ini")
		text := "[uwsgi]\nplugins = http,router_cache,router_static,notfound\nhttp = " + addr + "\nhttp-keepalive = 1\nsocket = " + dir + "/uwsgi.sock\nmaster = true\nprocesses = 2\n" +
			"disable-logging = true\ncache2 = name=lim,items=100000,blocksize=64\n" + counterRule + "\nroute = ^/lim " + action + "\n"
		return exec.Command("uwsgi", "--ini", ini), os.WriteFile(ini, []byte(strings.ReplaceAll(text, "DIR", dir)), 0o644)
	}}
}
