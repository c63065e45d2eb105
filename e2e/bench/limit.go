package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// limitWorkload is one load on three implementations of a rate limit. The key is the X-Key request header.
type limitWorkload struct {
	keys      int
	refused   bool     // every measured request must be refused; otherwise none may be
	limitRate string   // rate= of the limit option
	counter   int      // threshold of the cacheinc rules
	nginxRate string   // rate= of limit_req_zone
	burst     string   // further parameters of limit_req
	paths     []string // what to measure on cohort: the limit first, then the baseline of the goal, then any others
}

func benchRefusals(rounds int, duration time.Duration) ([]float64, float64, error) {
	ratios, err := limitWorkload{
		keys: 1, refused: true, limitRate: "1/h", counter: 1, nginxRate: "1r/m",
		paths: []string{"limit", "return", "cacheinc"},
	}.run(rounds, duration)
	return ratios, 0.9, err
}

func benchAdmissions(rounds int, duration time.Duration) ([]float64, float64, error) {
	ratios, err := limitWorkload{
		keys: 50_000, limitRate: "1000/m", counter: 1000, nginxRate: "1000r/m", burst: "burst=1000 nodelay",
		paths: []string{"limit", "cacheinc"},
	}.run(rounds, duration)
	return ratios, 0.9, err
}

// run alternately loads each path on the same three nodes, and one nginx. It returns the ratios of the first path to
// the second, and prints the ratios of all paths to nginx.
func (w limitWorkload) run(rounds int, duration time.Duration) ([]float64, error) {
	dir, remove, err := makeDocRoot()
	if err != nil {
		return nil, err
	}
	defer remove()
	script := filepath.Join(dir, "limit.lua")
	if err := os.WriteFile(script, []byte(limitScript), 0o644); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	ours, err := startCohort(ctx, dir, false,
		"limit = name=bench,key=${HTTP_X_KEY},rate="+w.limitRate,
		"route = ^/return return:429",
		"route = ^/limit limit:bench",
		"route = ^/cacheinc cacheinc:key=${HTTP_X_KEY},expires=60,var=N",
		fmt.Sprintf("route-if = >:${N};%d return:429", w.counter),
		"route-run = return:200")
	if err != nil {
		return nil, err
	}
	defer ours.stop()
	// nginx runs "return" before limit_req, so admitted requests get its built-in image instead. Refusals are not logged.
	nginx := nginxServer("", "location / { limit_req zone=bench "+w.burst+"; limit_req_status 429; limit_req_log_level info; empty_gif; }",
		"limit_req_zone $http_x_key zone=bench:32m rate="+w.nginxRate+";")
	url, _, stop, err := nginx.start(ctx, dir)
	if err != nil {
		return nil, err
	}
	defer stop()

	names := append(slices.Clone(w.paths), "nginx")
	rates := make([][]float64, len(names))
	for round := -1; round < rounds; round++ { // round -1 is a warm-up
		var line []string
		for i, name := range names {
			addrs := ours.http
			if name == "nginx" {
				addrs = slices.Repeat([]string{strings.TrimPrefix(url, "http://")}, len(addrs))
			}
			rate, err := w.load(script, addrs, "/"+name, duration)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			if round >= 0 {
				rates[i] = append(rates[i], rate)
				line = append(line, fmt.Sprintf("%s %.0f/s", name, rate))
			}
		}
		if round >= 0 {
			fmt.Printf("  %s\n", strings.Join(line, " | "))
		}
	}
	ratios := func(a, b int) (out []float64) {
		for round := range rounds {
			out = append(out, rates[a][round]/rates[b][round])
		}
		return out
	}
	for i, name := range w.paths {
		r := slices.Sorted(slices.Values(ratios(i, len(names)-1)))
		fmt.Printf("  %s against nginx limit_req: median %.2f (%.2f to %.2f)\n", name, r[len(r)/2], r[0], r[len(r)-1])
	}
	return ratios(0, 1), nil
}

// limitScript makes each wrk thread load one server with random keys. Its arguments are the number of keys and then
// one port per thread.
const limitScript = `
local threads = 0
function setup(thread)
  threads = threads + 1
  thread:set("id", threads)
end
local keys, head
function init(args)
  keys = tonumber(args[1])
  wrk.thread.addr = wrk.lookup(wrk.host, args[1 + id])[1]
  math.randomseed(os.time() * 10 + id)
  head = "GET " .. wrk.path .. " HTTP/1.1\r\nHost: bench\r\nX-Key: key-"
end
function request()
  return head .. math.random(keys) .. "\r\n\r\n"
end
function done(summary)
  local e = summary.errors
  print(string.format("result %d %d %d %d", summary.requests, summary.duration, e.status, e.connect + e.read + e.write + e.timeout))
end
`

// load runs wrk with 21 connections to each address and returns the requests per second. It is an error if a request
// fails, or if the requests are not admitted or refused as the workload intends.
func (w limitWorkload) load(script string, addrs []string, path string, duration time.Duration) (float64, error) {
	args := []string{
		"-t", strconv.Itoa(len(addrs)), "-c", strconv.Itoa(21 * len(addrs)), "-d", strconv.Itoa(max(1, int(duration.Seconds()))),
		"-s", script, "http://" + addrs[0] + path, "--", strconv.Itoa(w.keys),
	}
	for _, addr := range addrs {
		_, port, _ := strings.Cut(addr, ":")
		args = append(args, port)
	}
	out, err := exec.Command("wrk", args...).CombinedOutput()
	if err != nil {
		return 0, fmt.Errorf("wrk: %w: %s", err, out)
	}
	var requests, micros, refused, failed int
	_, result, _ := strings.Cut(string(out), "\nresult ")
	if _, err := fmt.Sscan(result, &requests, &micros, &refused, &failed); err != nil || failed > 0 || requests == 0 {
		return 0, fmt.Errorf("wrk: %s", out)
	}
	// A blocked key is admitted once in each period of its limit.
	if w.refused && requests-refused > 1 || !w.refused && refused > 0 {
		return 0, fmt.Errorf("%d of %d requests were refused", refused, requests)
	}
	return float64(requests) / float64(micros) * 1e6, nil
}

// benchLimitMemory runs the state machine's benchmark of the live heap per key. The result does not vary, so there is
// one round.
func benchLimitMemory(int, time.Duration) ([]float64, float64, error) {
	cmd := exec.Command("go", "test", "-run", "^$", "-bench", "^BenchmarkMillionKeys$/^memory", "-benchtime", "1x", "./cachefsm/ratelimit")
	cmd.Dir = "../.."
	out, err := cmd.CombinedOutput()
	if err != nil {
		return nil, 0, fmt.Errorf("%w: %s", err, out)
	}
	for _, m := range regexp.MustCompile(`/(memory[a-z_]*).*\s([\d.]+) bytes/key`).FindAllSubmatch(out, -1) {
		fmt.Printf("  %s: %s bytes per key\n", strings.ReplaceAll(string(m[1]), "_", " "), m[2])
		if string(m[1]) == "memory" {
			size, err := strconv.ParseFloat(string(m[2]), 64)
			return []float64{100 / size}, 1, err
		}
	}
	return nil, 0, fmt.Errorf("no size in:\n%s", out)
}
