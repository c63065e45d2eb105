package stats

import (
	"math"
	"net/http"
	"slices"
	"strconv"
	"sync/atomic"
	"time"
)

// mostCores is how many requests have a core of their own. Those beyond share one that is not shown.
const mostCores = 64

// Requests counts what clients ask. As in uWSGI a request has a core for itself while it runs: what it counts in is
// then in the memory of its own processor. Who serves requests remembers the core it was given last, and gets it again.
// Nothing is allocated but a core that is used for the first time.
type Requests struct {
	listeners []string // the last one is for requests that came in on none
	routes    []string // the first one is for requests without a name
	cores     [mostCores]atomic.Pointer[core]
	rest      *core
	beyond    atomic.Int64 // requests that run in rest
}

// core is one place where a request runs.
type core struct {
	began atomic.Int64 // Unix nanoseconds of the request that runs; 0 or less: none does, and minus that the last one ended
	vars  atomic.Pointer[[]string]

	files, rules, failed, readErrors, writeErrors atomic.Uint64

	mean   atomic.Int64 // nanoseconds that the last ones took
	lately atomic.Int64 // how many these are

	lines  []line                  // by listener
	routes []atomic.Pointer[route] // by the number of its name; nil: there was none yet
}

// route is what one core has answered under one name.
type route struct {
	codes [mostCodes]atomic.Uint64
	times
}

// times is how long requests took.
type times struct {
	counts [len(bounds) + 1]atomic.Uint64
	took   atomic.Int64 // nanoseconds, of those in counts
}

func (t *times) add(took time.Duration) {
	t.counts[bucketAt(took)].Add(1)
	t.took.Add(int64(took))
}

// line is what one core has answered on one address.
type line struct {
	codes [len(methods)][mostCodes]atomic.Uint64
	times
	sent atomic.Uint64
}

// bounds are the upper ends of the histogram, in seconds.
var bounds = [...]float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10}

// methods are counted apart. A client can make up others, which are counted together.
var methods = [...]string{
	http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete, http.MethodOptions, "PROPFIND", "other",
}

// codes are the statuses that are counted apart: those of HTTP. A server behind can make up others, which are counted
// together by their first digit, as 5xx.
var codes = knownCodes()

// mostCodes has room for codes.
const mostCodes = 72

func knownCodes() (all []string) {
	for status := 100; status < 600; status++ {
		if http.StatusText(status) != "" {
			all = append(all, strconv.Itoa(status))
		}
	}
	return append(all, "1xx", "2xx", "3xx", "4xx", "5xx", "other")
}

// codeAt is the number in codes of each status.
var codeAt = func() (at [1000]uint8) {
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

// NewRequests counts for these addresses, and apart from that for these names of routes.
func NewRequests(listeners, routes []string) *Requests {
	q := &Requests{listeners: append(slices.Clone(listeners), "none"), routes: append([]string{""}, routes...)}
	q.rest = q.newCore()
	q.core(0) // readers expect one
	return q
}

func (q *Requests) newCore() *core {
	return &core{lines: make([]line, len(q.listeners)), routes: make([]atomic.Pointer[route], len(q.routes))}
}

// Begin gives a request that begins now a core: the last one of who asks, if it is free.
func (q *Requests) Begin(last int, now time.Time) int {
	const tries = 16
	for i := range tries {
		at := (last + i) % mostCores
		c := q.core(at)
		if free := c.began.Load(); free <= 0 && c.began.CompareAndSwap(free, now.UnixNano()) {
			return at
		}
	}
	q.beyond.Add(1)
	return mostCores
}

func (q *Requests) core(at int) *core {
	if at >= mostCores {
		return q.rest
	}
	if c := q.cores[at].Load(); c != nil {
		return c
	}
	q.cores[at].CompareAndSwap(nil, q.newCore())
	return q.cores[at].Load()
}

// Show tells what is known of the request that runs in a core.
func (q *Requests) Show(at int, vars []string) {
	if at < mostCores {
		q.core(at).vars.Store(&vars)
	}
}

// Answer is what came of a request.
type Answer struct {
	Listener    int // its number; below 0: it came in on none
	Route       int // the number of its name, from 1 on; 0: it has none
	Method      string
	Status      int
	Size        int64 // bytes of the body
	Took        time.Duration
	File, Rule  bool // a file of the node, or a rule, was the answer
	Unread      bool // the client did not send all of it
	Unfinished  bool // the client did not take all of the answer
	Unaccounted bool // it is no client's: only its core is given back
}

// End counts a request and gives its core back.
func (q *Requests) End(at int, now time.Time, a Answer) {
	c := q.core(at)
	if !a.Unaccounted {
		if a.Listener < 0 || a.Listener >= len(c.lines) {
			a.Listener = len(c.lines) - 1
		}
		c.count(a)
	}
	if at >= mostCores {
		q.beyond.Add(-1)
	}
	if c.vars.Load() != nil {
		c.vars.Store(nil)
	}
	c.began.Store(-now.UnixNano())
}

func (c *core) count(a Answer) {
	one(&c.files, a.File)
	one(&c.rules, a.Rule)
	one(&c.failed, a.Status >= http.StatusInternalServerError)
	one(&c.readErrors, a.Unread)
	one(&c.writeErrors, a.Unfinished)
	l := &c.lines[a.Listener]
	l.codes[methodAt(a.Method)][statusAt(a.Status)].Add(1)
	if a.Size > 0 {
		l.sent.Add(uint64(a.Size))
	}
	talk := a.Status == http.StatusSwitchingProtocols // which takes as long as the two have to say something
	if a.Route > 0 && a.Route < len(c.routes) {
		c.route(a.Route).count(a, talk)
	}
	if talk {
		return
	}
	l.times.add(a.Took)
	const memory = 16 // requests
	n := c.lately.Load()
	if n < memory {
		n = c.lately.Add(1)
	}
	c.mean.Add((int64(a.Took) - c.mean.Load()) / n)
}

func (c *core) route(number int) *route {
	at := &c.routes[number]
	if at.Load() == nil {
		at.CompareAndSwap(nil, new(route))
	}
	return at.Load()
}

func (r *route) count(a Answer, talk bool) {
	r.codes[statusAt(a.Status)].Add(1)
	if !talk {
		r.times.add(a.Took)
	}
}

func statusAt(status int) uint8 { return codeAt[min(max(status, 0), len(codeAt)-1)] }

func one(n *atomic.Uint64, is bool) {
	if is {
		n.Add(1)
	}
}

func methodAt(method string) int {
	for i, m := range methods[:len(methods)-1] {
		if m == method {
			return i
		}
	}
	return len(methods) - 1
}

func bucketAt(took time.Duration) int {
	seconds := took.Seconds()
	for i, bound := range bounds {
		if seconds <= bound {
			return i
		}
	}
	return len(bounds)
}

// Load is what was counted since the start.
type Load struct {
	Running int           // requests that are being answered
	Average time.Duration // of the last ones
	Took    time.Duration // all together
	Sent    uint64        // bytes of bodies
	Total   Core          // the sums of all, those too that are not in Cores
	Cores   []Core
	Lines   []Line
	Routes  []Route
}

// Times is a histogram of how long requests took.
type Times struct {
	Counts [len(bounds) + 1]uint64
	Took   time.Duration // all together
}

// Waits is a Times that many add to.
type Waits struct{ times }

// Add adds one.
func (w *Waits) Add(took time.Duration) { w.add(took) }

// Times is how it stands now.
func (w *Waits) Times() *Times {
	t := new(Times)
	t.add(&w.times)
	return t
}

// Route is what was answered under one name.
type Route struct {
	Name  string
	Codes []Code // without methods
	Times
}

// Core is one place where requests run, as far as it was ever used.
type Core struct {
	Requests, Files, Rules, Failed, ReadErrors, WriteErrors uint64

	Since time.Time // of the request that runs; zero: none does
	Vars  []string  // NAME=VALUE of it, if that is shown
}

// Line is what was answered on one address.
type Line struct {
	Listener string
	Codes    []Code
	Times
	Sent uint64
}

// Code is how many answers to one method had one status.
type Code struct {
	Method, Status string
	Count          uint64
}

// Load is how it stands now. Each number only grows, but they are not of one moment.
func (q *Requests) Load() Load {
	l := Load{Running: int(q.beyond.Load())}
	all := []*core{q.rest}
	for i := range q.cores {
		c := q.cores[i].Load()
		if c == nil {
			continue
		}
		all = append(all, c)
		l.Cores = append(l.Cores, c.told())
		if c.began.Load() > 0 {
			l.Running++
		}
	}
	l.Average = average(all)
	for _, c := range all {
		l.Total.add(c.told())
	}
	for i, name := range q.listeners {
		line := sum(name, i, all)
		l.Took += line.Took
		l.Sent += line.Sent
		if i < len(q.listeners)-1 || len(line.Codes) > 0 {
			l.Lines = append(l.Lines, line)
		}
	}
	for i, name := range q.routes {
		if i > 0 {
			l.Routes = append(l.Routes, sumRoute(name, i, all))
		}
	}
	return l
}

func sumRoute(name string, at int, all []*core) Route {
	s := Route{Name: name}
	var counts [mostCodes]uint64
	for _, c := range all {
		r := c.routes[at].Load()
		if r == nil {
			continue
		}
		for i := range counts {
			counts[i] += r.codes[i].Load()
		}
		s.add(&r.times)
	}
	for i, n := range counts {
		if n > 0 {
			s.Codes = append(s.Codes, Code{Status: codes[i], Count: n})
		}
	}
	return s
}

func (t *Times) add(more *times) {
	for i := range t.Counts {
		t.Counts[i] += more.counts[i].Load()
	}
	t.Took += time.Duration(more.took.Load())
}

func (c *core) told() Core {
	t := Core{
		Files: c.files.Load(), Rules: c.rules.Load(), Failed: c.failed.Load(),
		ReadErrors: c.readErrors.Load(), WriteErrors: c.writeErrors.Load(),
	}
	for i := range c.lines {
		for m := range c.lines[i].codes {
			for k := range c.lines[i].codes[m] {
				t.Requests += c.lines[i].codes[m][k].Load()
			}
		}
	}
	if began := c.began.Load(); began > 0 {
		t.Since = time.Unix(0, began)
	}
	if vars := c.vars.Load(); vars != nil {
		t.Vars = *vars
	}
	return t
}

func (t *Core) add(c Core) {
	t.Requests += c.Requests
	t.Files += c.Files
	t.Rules += c.Rules
	t.Failed += c.Failed
	t.ReadErrors += c.ReadErrors
	t.WriteErrors += c.WriteErrors
}

// average weighs the means of the cores by how many requests they are of, and forgets those that have done nothing
// while others have.
func average(all []*core) time.Duration {
	const half = 10 * time.Second
	newest := int64(0)
	last := make([]int64, len(all))
	for i, c := range all {
		last[i] = c.began.Load()
		last[i] = max(last[i], -last[i])
		newest = max(newest, last[i])
	}
	var total, weights float64
	for i, c := range all {
		age := float64(newest-last[i]) / float64(half)
		weight := float64(c.lately.Load()) * math.Exp2(-age)
		total += weight * float64(c.mean.Load())
		weights += weight
	}
	if weights == 0 {
		return 0
	}
	return time.Duration(total / weights)
}

func sum(listener string, at int, all []*core) Line {
	s := Line{Listener: listener}
	var counts [len(methods)][mostCodes]uint64
	for _, c := range all {
		l := &c.lines[at]
		for m := range l.codes {
			for i := range l.codes[m] {
				counts[m][i] += l.codes[m][i].Load()
			}
		}
		s.add(&l.times)
		s.Sent += l.sent.Load()
	}
	for m := range counts {
		for i, n := range counts[m] {
			if n > 0 {
				s.Codes = append(s.Codes, Code{methods[m], codes[i], n})
			}
		}
	}
	return s
}
