package stats

import (
	"math"
	"net/http"
	"slices"
	"strconv"
	"sync/atomic"
	"time"
)

// maxCores is the number of concurrent requests that get a core of their own. Further requests share an overflow core,
// which is not listed in the statistics.
const maxCores = 64

// RequestRecorder counts HTTP requests and their durations. It is safe for concurrent use.
//
// As in uWSGI, each in-flight request occupies a slot called a core. Counters are sharded by core to avoid contention
// between CPUs, and callers pass their previous core to Begin to reuse it. Recording allocates only when a core or
// route is first used.
type RequestRecorder struct {
	listeners        []string                 // the last entry is for requests that arrived on no listener
	routes           atomic.Pointer[[]string] // route number 1 is the first entry
	cores            [maxCores]atomic.Pointer[coreCounters]
	overflow         *coreCounters
	overflowInFlight atomic.Int64 // in-flight requests in the overflow core
}

// coreCounters holds the state and counters of one request slot (a "core" in uWSGI).
type coreCounters struct {
	startedAt atomic.Int64 // start of the in-flight request in Unix ns; if idle, minus the end of the last one (or 0)
	vars      atomic.Pointer[[]string]

	files, rules, failed, readErrors, writeErrors atomic.Uint64

	mean    atomic.Int64 // moving average of the request duration, in nanoseconds
	samples atomic.Int64 // number of requests in mean, up to the window size

	listeners []listenerCounters              // indexed by listener
	routes    []atomic.Pointer[routeCounters] // indexed by route number; nil until first used
}

// routeCounters counts one core's requests for one route name.
type routeCounters struct {
	codes [maxCodes]atomic.Uint64
	atomicHistogram
}

// atomicHistogram is a histogram of durations that can be updated concurrently.
type atomicHistogram struct {
	counts [len(bucketBounds) + 1]atomic.Uint64
	sum    atomic.Int64 // sum of all observations, in nanoseconds
}

func (h *atomicHistogram) add(elapsed time.Duration) {
	h.counts[bucketIndex(elapsed)].Add(1)
	h.sum.Add(int64(elapsed))
}

// listenerCounters counts one core's requests on one listener.
type listenerCounters struct {
	codes [len(methods)][maxCodes]atomic.Uint64
	atomicHistogram
	sent atomic.Uint64
}

// bucketBounds holds the upper bounds of the histogram buckets, in seconds.
var bucketBounds = [...]float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10}

// methods lists the values of the method label. Other methods count as "other", so that clients cannot create series.
var methods = [...]string{
	http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete,
	http.MethodOptions, "PROPFIND", "other",
}

// codes lists the values of the code label. Nonstandard status codes from upstreams are grouped by class, such as
// "5xx".
var codes = knownCodes()

// maxCodes is an upper bound on len(codes), for use as an array size.
const maxCodes = 72

func knownCodes() (all []string) {
	for status := 100; status < 600; status++ {
		if http.StatusText(status) != "" || status == 499 { // a client disconnected before the response
			all = append(all, strconv.Itoa(status))
		}
	}
	return append(all, "1xx", "2xx", "3xx", "4xx", "5xx", "other")
}

// codeIndex maps a status code to its index in codes.
var codeIndex = func() (at [1000]uint8) {
	for status := range at {
		i := slices.Index(codes, strconv.Itoa(status))
		if i < 0 {
			i = slices.Index(codes, strconv.Itoa(status/100)+"xx")
		}
		if i < 0 {
			i = len(codes) - 1
		}
		at[status] = uint8(i)
	}
	return at
}()

// NewRequestRecorder returns a recorder for the given listener addresses and route names.
func NewRequestRecorder(listeners, routes []string) *RequestRecorder {
	recorder := &RequestRecorder{listeners: append(slices.Clone(listeners), "none")}
	recorder.SetRoutes(routes)
	recorder.overflow = recorder.newCore()
	recorder.core(0) // uWSGI's stats clients expect at least one core
	return recorder
}

// MaxRoutes limits the number of route names, and thus the cardinality of the route metrics.
const MaxRoutes = 200

// SetRoutes replaces the route names. The previous names must be a prefix of routes.
func (r *RequestRecorder) SetRoutes(routes []string) { r.routes.Store(&routes) }

func (r *RequestRecorder) newCore() *coreCounters {
	return &coreCounters{listeners: make([]listenerCounters, len(r.listeners)), routes: make([]atomic.Pointer[routeCounters], 1+MaxRoutes)}
}

// Begin assigns a core to a request that starts at now and returns its index, which must be passed to End. It prefers
// last, the core of the caller's previous request.
func (r *RequestRecorder) Begin(last int, now time.Time) int {
	const tries = 16
	for i := range tries {
		at := (last + i) % maxCores
		c := r.core(at)
		if free := c.startedAt.Load(); free <= 0 && c.startedAt.CompareAndSwap(free, now.UnixNano()) {
			return at
		}
	}
	r.overflowInFlight.Add(1)
	return maxCores
}

func (r *RequestRecorder) core(at int) *coreCounters {
	if at >= maxCores {
		return r.overflow
	}
	if c := r.cores[at].Load(); c != nil {
		return c
	}
	r.cores[at].CompareAndSwap(nil, r.newCore())
	return r.cores[at].Load()
}

// SetVars records the variables of the request in core at, for display by stats-vars.
func (r *RequestRecorder) SetVars(at int, vars []string) {
	if at < maxCores {
		r.core(at).vars.Store(&vars)
	}
}

// RequestResult describes a finished request.
type RequestResult struct {
	Listener           int // index of the listener; negative if there is none
	Route              int // 1-based index of the route name; 0 if there is none
	Method             string
	Status             int
	Size               int64 // response body bytes
	Duration           time.Duration
	FromFile, FromRule bool // served from a static file, or by a routing rule
	ReadError          bool // the client did not send the whole request
	WriteError         bool // the client did not receive the whole response
	Uncounted          bool // release the core without counting the request, as for a health check
}

// End records the result of a request and releases its core.
func (r *RequestRecorder) End(at int, now time.Time, a RequestResult) {
	c := r.core(at)
	if !a.Uncounted {
		if a.Listener < 0 || a.Listener >= len(c.listeners) {
			a.Listener = len(c.listeners) - 1
		}
		c.count(a)
	}

	if at >= maxCores {
		r.overflowInFlight.Add(-1)
	}
	if c.vars.Load() != nil {
		c.vars.Store(nil)
	}
	c.startedAt.Store(-now.UnixNano())
}

func (c *coreCounters) count(a RequestResult) {
	incrementIf(&c.files, a.FromFile)
	incrementIf(&c.rules, a.FromRule)
	incrementIf(&c.failed, a.Status >= http.StatusInternalServerError)
	incrementIf(&c.readErrors, a.ReadError)
	incrementIf(&c.writeErrors, a.WriteError)
	l := &c.listeners[a.Listener]
	l.codes[methodIndex(a.Method)][statusIndex(a.Status)].Add(1)
	if a.Size > 0 {
		l.sent.Add(uint64(a.Size))
	}

	upgraded := a.Status == http.StatusSwitchingProtocols // the lifetime of a WebSocket is not a latency
	if a.Route > 0 && a.Route < len(c.routes) {
		c.route(a.Route).count(a, upgraded)
	}

	if upgraded {
		return
	}

	l.atomicHistogram.add(a.Duration)
	const window = 16 // requests in the moving average
	n := c.samples.Load()
	if n < window {
		n = c.samples.Add(1)
	}
	c.mean.Add((int64(a.Duration) - c.mean.Load()) / n)
}

func (c *coreCounters) route(number int) *routeCounters {
	at := &c.routes[number]
	if at.Load() == nil {
		at.CompareAndSwap(nil, new(routeCounters))
	}
	return at.Load()
}

func (r *routeCounters) count(a RequestResult, upgraded bool) {
	r.codes[statusIndex(a.Status)].Add(1)
	if !upgraded {
		r.atomicHistogram.add(a.Duration)
	}
}

func statusIndex(status int) uint8 { return codeIndex[min(max(status, 0), len(codeIndex)-1)] }

func incrementIf(n *atomic.Uint64, cond bool) {
	if cond {
		n.Add(1)
	}
}

func methodIndex(method string) int {
	for i, m := range methods[:len(methods)-1] {
		if m == method {
			return i
		}
	}
	return len(methods) - 1
}

func bucketIndex(elapsed time.Duration) int {
	seconds := elapsed.Seconds()
	for i, bound := range bucketBounds {
		if seconds <= bound {
			return i
		}
	}
	return len(bucketBounds)
}

// RequestStats holds the request statistics since the recorder was created.
type RequestStats struct {
	InFlight      int           // requests being handled
	Average       time.Duration // moving average over recent requests
	TotalDuration time.Duration // sum over all requests
	SentBytes     uint64        // response body bytes
	Total         CoreStats     // sum over all cores, including the overflow core
	Cores         []CoreStats
	Listeners     []ListenerStats
	Routes        []RouteStats
}

// Histogram is a snapshot of a histogram of durations. Counts holds one count per bucket and is not cumulative.
type Histogram struct {
	Counts [len(bucketBounds) + 1]uint64
	Sum    time.Duration // sum of all observations
}

// LatencyRecorder collects durations in a histogram. The zero value is ready to use, and it is safe for concurrent use.
type LatencyRecorder struct{ atomicHistogram }

// Add records one duration.
func (r *LatencyRecorder) Add(elapsed time.Duration) { r.add(elapsed) }

// Histogram returns a snapshot of the recorded durations.
func (r *LatencyRecorder) Histogram() *Histogram {
	h := new(Histogram)
	h.add(&r.atomicHistogram)
	return h
}

// RouteStats holds the statistics of the requests counted under one route name.
type RouteStats struct {
	Name  string
	Codes []StatusCount // Method is empty
	Histogram
}

// CoreStats holds the statistics of a request slot (a "core" in uWSGI) that has been used.
type CoreStats struct {
	Requests, Files, Rules, Failed, ReadErrors, WriteErrors uint64

	Since time.Time // start of the in-flight request; zero if idle
	Vars  []string  // its variables as NAME=VALUE, if stats-vars is set
}

// ListenerStats holds the statistics of the requests on one listener.
type ListenerStats struct {
	Listener string
	Codes    []StatusCount
	Histogram
	SentBytes uint64
}

// StatusCount counts the responses with one request method and status code.
type StatusCount struct {
	Method, Status string
	Count          uint64
}

// Stats returns the current statistics. Each counter is monotonic, but they are not read atomically as a set.
func (r *RequestRecorder) Stats() RequestStats {
	l := RequestStats{InFlight: int(r.overflowInFlight.Load())}
	all := []*coreCounters{r.overflow}
	for i := range r.cores {
		c := r.cores[i].Load()
		if c == nil {
			continue
		}
		all = append(all, c)
		l.Cores = append(l.Cores, c.stats())
		if c.startedAt.Load() > 0 {
			l.InFlight++
		}
	}

	l.Average = averageDuration(all)
	for _, c := range all {
		l.Total.add(c.stats())
	}

	for i, name := range r.listeners {
		line := sumListener(name, i, all)
		l.TotalDuration += line.Sum
		l.SentBytes += line.SentBytes
		if i < len(r.listeners)-1 || len(line.Codes) > 0 {
			l.Listeners = append(l.Listeners, line)
		}
	}

	for i, name := range *r.routes.Load() {
		l.Routes = append(l.Routes, sumRoute(name, i+1, all))
	}
	return l
}

func sumRoute(name string, at int, all []*coreCounters) RouteStats {
	s := RouteStats{Name: name}
	var counts [maxCodes]uint64
	for _, c := range all {
		r := c.routes[at].Load()
		if r == nil {
			continue
		}
		for i := range counts {
			counts[i] += r.codes[i].Load()
		}
		s.add(&r.atomicHistogram)
	}

	for i, n := range counts {
		if n > 0 {
			s.Codes = append(s.Codes, StatusCount{Status: codes[i], Count: n})
		}
	}
	return s
}

func (h *Histogram) add(more *atomicHistogram) {
	for i := range h.Counts {
		h.Counts[i] += more.counts[i].Load()
	}
	h.Sum += time.Duration(more.sum.Load())
}

func (c *coreCounters) stats() CoreStats {
	stats := CoreStats{
		Files: c.files.Load(), Rules: c.rules.Load(), Failed: c.failed.Load(),
		ReadErrors: c.readErrors.Load(), WriteErrors: c.writeErrors.Load(),
	}

	for i := range c.listeners {
		for m := range c.listeners[i].codes {
			for k := range c.listeners[i].codes[m] {
				stats.Requests += c.listeners[i].codes[m][k].Load()
			}
		}
	}

	if start := c.startedAt.Load(); start > 0 {
		stats.Since = time.Unix(0, start)
	}
	if vars := c.vars.Load(); vars != nil {
		stats.Vars = *vars
	}
	return stats
}

func (s *CoreStats) add(c CoreStats) {
	s.Requests += c.Requests
	s.Files += c.Files
	s.Rules += c.Rules
	s.Failed += c.Failed
	s.ReadErrors += c.ReadErrors
	s.WriteErrors += c.WriteErrors
}

// averageDuration combines the moving averages of the cores, weighted by their sample counts. A core's weight decays
// exponentially while it is idle and other cores are active.
func averageDuration(all []*coreCounters) time.Duration {
	const halfLife = 10 * time.Second
	newest := int64(0)
	last := make([]int64, len(all))
	for i, c := range all {
		last[i] = c.startedAt.Load()
		last[i] = max(last[i], -last[i])
		newest = max(newest, last[i])
	}

	var total, weights float64
	for i, c := range all {
		age := float64(newest-last[i]) / float64(halfLife)
		weight := float64(c.samples.Load()) * math.Exp2(-age)
		total += weight * float64(c.mean.Load())
		weights += weight
	}

	if weights == 0 {
		return 0
	}
	return time.Duration(total / weights)
}

func sumListener(listener string, at int, all []*coreCounters) ListenerStats {
	s := ListenerStats{Listener: listener}
	var counts [len(methods)][maxCodes]uint64
	for _, c := range all {
		l := &c.listeners[at]
		for m := range l.codes {
			for i := range l.codes[m] {
				counts[m][i] += l.codes[m][i].Load()
			}
		}
		s.add(&l.atomicHistogram)
		s.SentBytes += l.sent.Load()
	}

	for m := range counts {
		for i, n := range counts[m] {
			if n > 0 {
				s.Codes = append(s.Codes, StatusCount{methods[m], codes[i], n})
			}
		}
	}
	return s
}
