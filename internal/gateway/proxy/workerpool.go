package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/cohortd/cohort/internal/gateway/relay"
	"github.com/cohortd/cohort/internal/sys/redact"
	"github.com/cohortd/cohort/router"
)

// ManagedApp describes an application whose worker processes this node starts and restarts.
type ManagedApp struct {
	ExtraAddrs []string // addresses of the second and later workers
	ReadyPath  string   // URL path for the readiness check; if empty, a worker is ready once it accepts connections

	// WSGIMount is set if the workers run the loader of package wsgi. It is the prefix, with a trailing slash, of the
	// Python application to call. Several mounts can share the same workers.
	WSGIMount string
}

// workerPool balances requests across the worker processes of one managed application. A request goes to a ready
// worker, and waits if there is none.
type workerPool struct {
	*Group
	readyPath string

	mu      sync.Mutex
	workers []*worker
	changed chan struct{} // closed and replaced when a worker becomes ready or finishes draining

	abandoned bool // requests no longer wait for a worker; see Proxy.Abandon
}

// worker is one socket address of an application; the process that listens there may be restarted. Its mutable fields
// are guarded by workerPool.mu.
type worker struct {
	addr     string
	ready    bool          // passed its readiness check and has not failed since
	socket   socketID      // identity of the socket at that check
	err      error         // why the worker is not ready
	draining bool          // about to be replaced; gets no new requests
	inFlight int           // number of requests in flight
	recheck  chan struct{} // signals the readiness checker to probe again
}

// socketID identifies a Unix socket file across worker restarts. It includes the ctime, because a new socket may reuse
// the inode.
type socketID struct {
	inode   uint64
	changed syscall.Timespec
}

func statSocket(addr string) socketID {
	_, path := SplitAddr(addr)
	info, err := os.Stat(path)
	if err != nil {
		return socketID{}
	}
	s, _ := info.Sys().(*syscall.Stat_t) // always this type on Linux
	return socketID{s.Ino, s.Ctim}
}

// Manage returns a handler that balances requests across the workers of a managed application. The group holds the
// address of the first worker. Call Manage before serving; requests wait until [Proxy.RunReadinessChecks] finds a ready
// worker.
func (p *Proxy) Manage(t *Group, app ManagedApp) func(*router.Request) {
	c, _ := p.findWorker(t.addrs[0])
	if c == nil {
		c = p.addPool(t, app)
	}
	if app.WSGIMount == "" {
		return c.serve
	}
	return func(r *router.Request) {
		r.AddVar(wsgiMountVar, app.WSGIMount)
		r.AddVar(wsgiTimeoutVar, strconv.FormatInt(r.TakeTimeout().Milliseconds(), 10)) // 0 also replaces a client's value
		c.serve(r)
	}
}

func (p *Proxy) addPool(t *Group, app ManagedApp) *workerPool {
	t.wsgi = app.WSGIMount != ""
	c := &workerPool{Group: t, readyPath: app.ReadyPath, changed: make(chan struct{})}
	t.addrs = append(t.addrs, app.ExtraAddrs...)
	for _, addr := range t.addrs {
		p.register(addr)
		c.workers = append(c.workers, &worker{addr: addr, recheck: make(chan struct{}, 1)})
	}
	p.pools = append(p.pools, c)
	return c
}

// broadcast wakes all goroutines that wait for a change in the pool. The caller must hold the pool's mutex.
func (c *workerPool) broadcast() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// serve forwards the request to a ready worker, and retries on another one if there is no response. The request is
// delivered at most as often as there are workers, so one that crashes workers cannot keep crashing their replacements.
func (c *workerPool) serve(r *router.Request) {
	body, err := c.bufferForRetry(r)
	if err != nil {
		r.Abort(err)
		return
	}
	if body != nil {
		defer body.Close()
	}
	ctx, cancel := context.WithTimeout(r.Context(), c.proxy.timeout)
	defer cancel()
	for delivered := 0; ; {
		w, err := c.acquire(ctx)
		if err != nil {
			r.Abort(relay.UpstreamError(r.Context(), c.addrs[0], err))
			return
		}
		body.Rewind(r)
		if err = c.forwardTo(r, w); err == nil {
			return
		}
		u, _ := errors.AsType[noResponseError](err)
		if u.delivered {
			delivered++
		}
		if !canRetry(body, r, err) || delivered == len(c.workers) || (!u.delivered && ctx.Err() != nil) {
			r.Abort(err)
			return
		}
		c.proxy.retried.count(err)
		c.proxy.warn("worker did not respond; retrying the request on another worker", "err", err, "uri", redact.URL(r.HTTP.RequestURI))
	}
}

// forwardTo forwards the request to an acquired worker and then releases the worker. The release is deferred because an
// aborted response panics.
func (c *workerPool) forwardTo(r *router.Request, w *worker) (err error) {
	defer func() { c.release(w, err) }()
	return c.proxy.recordResult(r, w.addr, c.forward(r, w.addr))
}

// acquire waits for a ready worker and increments its count of in-flight requests.
func (c *workerPool) acquire(ctx context.Context) (*worker, error) {
	for {
		c.mu.Lock()
		w := c.leastLoaded()
		changed := c.changed
		if w != nil {
			w.inFlight++
		}
		cause := c.workers[0].err
		abandoned := c.abandoned
		c.mu.Unlock()
		if w != nil {
			return w, nil
		}
		if abandoned {
			return nil, errors.New("application has exited and the node is shutting down")
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, fmt.Errorf("no application worker became ready in time: %w", cmp.Or(cause, errRestarting))
		}
	}
}

var errRestarting = errors.New("worker is being restarted")

// leastLoaded returns the ready worker with the fewest in-flight requests, or nil if none is ready. Ties are broken
// round robin, starting after the previous choice, so that the successor of an unavailable worker gets no extra turn.
// The caller must hold the pool's mutex.
func (c *workerPool) leastLoaded() (best *worker) {
	first := int(c.next.Load()) + 1
	for i := range c.workers {
		at := (first + i) % len(c.workers)
		w := c.workers[at]
		if w.ready && c.readyPath != "" && statSocket(w.addr) != w.socket { // a new process owns the socket
			w.markNotReady(errors.New("worker was restarted and has not passed its readiness check yet"))
		}
		if w.ready && !w.draining && (best == nil || w.inFlight < best.inFlight) {
			best = w
			c.next.Store(uint32(at))
		}
	}
	return best
}

func (w *worker) markNotReady(cause error) {
	w.ready = false
	w.err = cause
	select {
	case w.recheck <- struct{}{}:
	default:
	}
}

// release records that a request to the worker has finished. A worker that did not respond is marked as not ready.
func (c *workerPool) release(w *worker, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	w.inFlight--
	if _, ok := errors.AsType[noResponseError](err); ok {
		w.markNotReady(err)
	}
	if w.draining && w.inFlight == 0 {
		c.broadcast()
	}
}

// monitor probes a worker until it is ready, and again whenever it is marked as not ready, until ctx is canceled.
func (c *workerPool) monitor(ctx context.Context, w *worker) {
	const minInterval, maxInterval = 10 * time.Millisecond, time.Second
	for since := time.Now(); ctx.Err() == nil; {
		socket := statSocket(w.addr)
		err := c.probe(ctx, w.addr)
		c.mu.Lock()
		w.ready = err == nil
		w.socket = socket
		w.err = err
		if w.ready {
			c.broadcast()
		}
		c.mu.Unlock()
		if err == nil {
			select {
			case <-w.recheck:
			case <-ctx.Done():
			}
			since = time.Now()
			continue
		}
		select { // back off in proportion to the time already waited
		case <-time.After(min(max(time.Since(since)/10, minInterval), maxInterval)):
		case <-ctx.Done():
		}
	}
}

// probe performs one readiness check on the worker at addr.
func (c *workerPool) probe(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, addrKey{}, addr), c.proxy.connectTimeout)
	defer cancel()
	if c.readyPath == "" {
		conn, err := c.proxy.connect(ctx, addr)
		if err == nil {
			conn.Close()
		}
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+poolKey(addr)+c.readyPath, nil)
	if err != nil {
		return redact.Error(err)
	}
	req.Close = true
	req.Host = "localhost"
	resp, err := c.proxy.unpooled.RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	io.CopyN(io.Discard, resp.Body, relay.MaxHeaderBytes) // some servers log an error if the response is not read
	if resp.StatusCode >= http.StatusBadRequest {
		return fmt.Errorf("readiness check %s returned %s", redact.URL(c.readyPath), resp.Status)
	}
	return nil
}

// RunReadinessChecks probes the workers of all managed applications until ctx is canceled. It calls ready once the
// checks have started. Requests to these applications block until a worker passes its check.
func (p *Proxy) RunReadinessChecks(ctx context.Context, ready func()) error {
	var wg sync.WaitGroup
	for _, c := range p.pools {
		for _, w := range c.workers {
			wg.Go(func() { c.monitor(ctx, w) })
		}
	}
	ready()
	wg.Wait()
	return nil
}

// Ready reports whether the worker that listens at addr is receiving requests.
func (p *Proxy) Ready(addr string) bool {
	c, w := p.findWorker(addr)
	if w == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return w.ready && !w.draining && (c.readyPath == "" || statSocket(w.addr) == w.socket)
}

// Abandon makes requests fail instead of waiting when the application of the worker at addr has no ready worker. Call it
// when the node shuts down because that worker exited, so that waiting requests do not delay the shutdown.
func (p *Proxy) Abandon(addr string) {
	if c, w := p.findWorker(addr); w != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.abandoned = true
		c.broadcast()
	}
}

// findWorker returns the worker that listens at addr and its pool, or nil if there is none.
func (p *Proxy) findWorker(addr string) (*workerPool, *worker) {
	for _, c := range p.pools {
		for _, w := range c.workers {
			if w.addr == addr {
				return c, w
			}
		}
	}
	return nil, nil
}

// ReplaceWorker restarts the worker at addr without dropping requests. It gives in-flight requests up to grace to
// finish, while new requests go to other workers or wait. It then calls restart and waits for the new process to become
// ready. It returns an error if that takes longer than http-timeout. If addr is not a worker, it only calls restart.
func (p *Proxy) ReplaceWorker(ctx context.Context, addr string, grace time.Duration, restart func()) error {
	if c, w := p.findWorker(addr); w != nil {
		return c.replace(ctx, w, grace, restart)
	}
	restart()
	return nil
}

func (c *workerPool) replace(ctx context.Context, w *worker, grace time.Duration, restart func()) error {
	c.mu.Lock()
	w.draining = true
	c.mu.Unlock()
	c.waitFor(ctx, grace, func() bool { return w.inFlight == 0 })
	c.proxy.webSockets.close(w.addr)
	c.proxy.Close() // some servers do not exit while keep-alive connections are open
	if ctx.Err() == nil {
		restart()
	}
	c.mu.Lock()
	w.draining = false
	w.markNotReady(errRestarting)
	c.mu.Unlock()
	if !c.waitFor(ctx, c.proxy.timeout, func() bool { return w.ready }) {
		c.mu.Lock()
		defer c.mu.Unlock()
		return fmt.Errorf("restarted worker did not become ready: %w", cmp.Or(ctx.Err(), w.err))
	}
	return nil
}

// waitFor blocks until cond, which is called with the mutex held, returns true. It returns false if the timeout expires
// or ctx is canceled first.
func (c *workerPool) waitFor(ctx context.Context, timeout time.Duration, cond func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		c.mu.Lock()
		ok := cond()
		changed := c.changed
		c.mu.Unlock()
		if ok {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}
