package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/cohortd/cohort/internal/gateway/relay"
	"github.com/cohortd/cohort/router"
)

// ManagedApp describes an application whose worker processes this node starts and restarts.
type ManagedApp struct {
	More  []string // addresses of the second and later workers
	Ready string   // URL path for the readiness check; if empty, a worker is ready once it accepts connections
}

// workerPool balances requests across the worker processes of one managed application. A request goes to a ready
// worker, and waits if there is none.
type crew struct {
	*Group
	ready string

	mu      sync.Mutex
	members []*member
	changed chan struct{} // closed and replaced when a worker becomes ready or finishes draining
}

// worker is one socket address of an application; the process that listens there may be restarted. Its mutable fields
// are guarded by workerPool.mu.
type member struct {
	addr    string
	up      bool          // passed its readiness check and has not failed since
	is      identity      // identity of the socket at that check
	why     error         // why the worker is not ready
	leaving bool          // about to be replaced; gets no new requests
	running int           // number of requests in flight
	doubt   chan struct{} // signals the readiness checker to probe again
}

// socketID identifies a Unix socket file across worker restarts. It includes the ctime, because a new socket may reuse
// the inode.
type identity struct {
	inode   uint64
	changed syscall.Timespec
}

func identityOf(addr string) identity {
	_, path := SplitAddr(addr)
	info, err := os.Stat(path)
	if err != nil {
		return identity{}
	}
	s, _ := info.Sys().(*syscall.Stat_t) // always this type on Linux
	return identity{s.Ino, s.Ctim}
}

// Manage returns a handler that balances requests across the workers of a managed application. The group holds the
// address of the first worker. Call Manage before serving; requests wait until [Proxy.RunReadinessChecks] finds a ready
// worker.
func (p *Proxy) Manage(t *Group, own ManagedApp) func(*router.Request) {
	c := &crew{Group: t, ready: own.Ready, changed: make(chan struct{})}
	t.addrs = append(t.addrs, own.More...)
	for _, addr := range t.addrs {
		p.know(addr)
		c.members = append(c.members, &member{addr: addr, doubt: make(chan struct{}, 1)})
	}
	p.crews = append(p.crews, c)
	return c.serve
}

// broadcast wakes all goroutines that wait for a change in the pool. The caller must hold the pool's mutex.
func (c *crew) wake() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// serve forwards the request to a ready worker, and retries on another one if there is no response. The request is
// delivered at most as often as there are workers, so one that crashes workers cannot keep crashing their replacements.
func (c *crew) serve(r *router.Request) {
	body, err := c.keep(r)
	if err != nil {
		r.Abort(err)
		return
	}
	if body != nil {
		defer body.Close()
	}
	ctx, cancel := context.WithTimeout(r.Context(), c.peers.timeout)
	defer cancel()
	for asked := 0; ; {
		m, err := c.enter(ctx)
		if err != nil {
			r.Abort(relay.UpstreamError(r.Context(), c.addrs[0], err))
			return
		}
		body.Rewind(r)
		if err = c.visit(r, m); err == nil {
			return
		}
		u, _ := errors.AsType[unanswered](err)
		if u.asked {
			asked++
		}
		if !canRetry(body, r, err) || asked == len(c.members) || !u.asked && ctx.Err() != nil {
			r.Abort(err)
			return
		}
		c.peers.retried.count(err)
		c.peers.warn("worker did not respond; retrying the request on another worker", "err", err, "uri", r.HTTP.RequestURI)
	}
}

// forwardTo forwards the request to an acquired worker and then releases the worker. The release is deferred because an
// aborted response panics.
func (c *crew) visit(r *router.Request, m *member) (err error) {
	defer func() { c.leave(m, err) }()
	return c.peers.tally(r, m.addr, c.ask(r, m.addr))
}

// acquire waits for a ready worker and increments its count of in-flight requests.
func (c *crew) enter(ctx context.Context) (*member, error) {
	for {
		c.mu.Lock()
		m, changed := c.free(), c.changed
		if m != nil {
			m.running++
		}
		why := c.members[0].why
		c.mu.Unlock()
		if m != nil {
			return m, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, fmt.Errorf("no application worker became ready in time: %w", cmp.Or(why, errNotSeen))
		}
	}
}

var errNotSeen = errors.New("worker is being restarted")

// leastLoaded returns the ready worker with the fewest in-flight requests, or nil if none is ready. Ties are broken
// round robin. The caller must hold the pool's mutex.
func (c *crew) free() (best *member) {
	first := int(c.turn.Add(1))
	for i := range c.members {
		m := c.members[(first+i)%len(c.members)]
		if m.up && c.ready != "" && identityOf(m.addr) != m.is { // a new process owns the socket
			m.suspect(errors.New("worker was restarted and has not passed its readiness check yet"))
		}
		if m.up && !m.leaving && (best == nil || m.running < best.running) {
			best = m
		}
	}
	return best
}

func (m *member) suspect(why error) {
	m.up, m.why = false, why
	select {
	case m.doubt <- struct{}{}:
	default:
	}
}

// release records that a request to the worker has finished. A worker that did not respond is marked as not ready.
func (c *crew) leave(m *member, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m.running--
	if _, ok := errors.AsType[unanswered](err); ok {
		m.suspect(err)
	}
	if m.leaving && m.running == 0 {
		c.wake()
	}
}

// monitor probes a worker until it is ready, and again whenever it is marked as not ready, until ctx is canceled.
func (c *crew) attend(ctx context.Context, m *member) {
	const often, seldom = 10 * time.Millisecond, time.Second
	for since := time.Now(); ctx.Err() == nil; {
		is := identityOf(m.addr)
		err := c.look(ctx, m.addr)
		c.mu.Lock()
		m.up, m.is, m.why = err == nil, is, err
		if m.up {
			c.wake()
		}
		c.mu.Unlock()
		if err == nil {
			select {
			case <-m.doubt:
			case <-ctx.Done():
			}
			since = time.Now()
			continue
		}
		select { // back off in proportion to the time already waited
		case <-time.After(min(max(time.Since(since)/10, often), seldom)):
		case <-ctx.Done():
		}
	}
}

// probe performs one readiness check on the worker at addr.
func (c *crew) look(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, addrKey{}, addr), c.peers.connectTimeout)
	defer cancel()
	if c.ready == "" {
		conn, err := c.peers.connect(ctx, addr)
		if err == nil {
			conn.Close()
		}
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+poolName(addr)+c.ready, nil)
	if err != nil {
		return err
	}
	req.Close, req.Host = true, "localhost"
	resp, err := c.peers.pooled.RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	io.CopyN(io.Discard, resp.Body, relay.MaxHeaderBytes) //nolint:errcheck // some servers log an error if the response is not read
	if resp.StatusCode >= http.StatusBadRequest {
		return fmt.Errorf("readiness check %s returned %s", c.ready, resp.Status)
	}
	return nil
}

// RunReadinessChecks probes the workers of all managed applications until ctx is canceled. It calls ready once the
// checks have started. Requests to these applications block until a worker passes its check.
func (p *Proxy) RunReadinessChecks(ctx context.Context, ready func()) error {
	var wg sync.WaitGroup
	for _, c := range p.crews {
		for _, m := range c.members {
			wg.Go(func() { c.attend(ctx, m) })
		}
	}
	ready()
	wg.Wait()
	return nil
}

// Ready reports whether the worker that listens at addr is receiving requests.
func (p *Proxy) Ready(addr string) bool {
	c, m := p.memberAt(addr)
	if m == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return m.up && !m.leaving && (c.ready == "" || identityOf(m.addr) == m.is)
}

// findWorker returns the worker that listens at addr and its pool, or nil if there is none.
func (p *Proxy) memberAt(addr string) (*crew, *member) {
	for _, c := range p.crews {
		for _, m := range c.members {
			if m.addr == addr {
				return c, m
			}
		}
	}
	return nil, nil
}

// ReplaceWorker restarts the worker at addr without dropping requests. It gives in-flight requests up to grace to
// finish, while new requests go to other workers or wait. It then calls restart and waits for the new process to become
// ready. It returns an error if that takes longer than http-timeout. If addr is not a worker, it only calls restart.
func (p *Proxy) ReplaceWorker(ctx context.Context, addr string, grace time.Duration, swap func()) error {
	if c, m := p.memberAt(addr); m != nil {
		return c.exchange(ctx, m, grace, swap)
	}
	swap()
	return nil
}

func (c *crew) exchange(ctx context.Context, m *member, grace time.Duration, swap func()) error {
	c.mu.Lock()
	m.leaving = true
	c.mu.Unlock()
	c.await(ctx, grace, func() bool { return m.running == 0 })
	c.peers.Close() // some servers do not exit while keep-alive connections are open
	if ctx.Err() == nil {
		swap()
	}
	c.mu.Lock()
	m.leaving = false
	m.suspect(errNotSeen)
	c.mu.Unlock()
	if !c.await(ctx, c.peers.timeout, func() bool { return m.up }) {
		c.mu.Lock()
		defer c.mu.Unlock()
		return fmt.Errorf("restarted worker did not become ready: %w", cmp.Or(ctx.Err(), m.why))
	}
	return nil
}

// waitFor blocks until cond, which is called with the mutex held, returns true. It returns false if the timeout expires
// or ctx is canceled first.
func (c *crew) await(ctx context.Context, most time.Duration, holds func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, most)
	defer cancel()
	for {
		c.mu.Lock()
		ok, changed := holds(), c.changed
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
