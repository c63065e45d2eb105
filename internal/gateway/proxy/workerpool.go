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

// Own is what a Mount says of an application that this node keeps running: in one process, or in several that do the same.
type ManagedApp struct {
	More  []string // addresses of the second process and those after it
	Ready string   // a path that a process has to answer well before it gets requests; empty: it has to listen
}

// crew is the processes of one application. They come and go, and a request goes to one that is ready: it waits for one if
// there is none.
type crew struct {
	*Group
	ready string

	mu      sync.Mutex
	members []*member
	changed chan struct{} // closes when a request may find what it waits for
}

// member is one process after the other that listens at an address. What can change belongs to the lock of the crew.
type member struct {
	addr    string
	up      bool          // it was ready, and nobody has had reason to doubt it
	is      identity      // of the socket when it was
	why     error         // it is not up
	leaving bool          // nobody new goes there
	running int           // requests
	doubt   chan struct{} // wakes who finds out whether it is ready
}

// identity tells the socket of one process from that of the next, which may get the same inode.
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
	s, _ := info.Sys().(*syscall.Stat_t) // Linux has it
	return identity{s.Ino, s.Ctim}
}

// newCrew is the processes behind a target that this node runs.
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

// wake is called with the lock held.
func (c *crew) wake() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// serve passes the request on to a process that is ready, and to another one where the first does not answer. Each process
// gets to see a request once: one that kills them does not kill them all over again.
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
		c.peers.warn("another process is asked", "err", err, "uri", r.HTTP.RequestURI)
	}
}

// visit has a process answer that was entered. It is left also when the answer breaks off, which is a panic.
func (c *crew) visit(r *router.Request, m *member) (err error) {
	defer func() { c.leave(m, err) }()
	return c.peers.tally(r, m.addr, c.ask(r, m.addr))
}

// enter waits for a process that is ready, and counts the request there.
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
			return nil, fmt.Errorf("no process of it was ready in time: %w", cmp.Or(why, errNotSeen))
		}
	}
}

var errNotSeen = errors.New("it is about to be exchanged")

// free is the process that is ready and has least to do; of equals the next in turn.
func (c *crew) free() (best *member) {
	first := int(c.turn.Add(1))
	for i := range c.members {
		m := c.members[(first+i)%len(c.members)]
		if m.up && c.ready != "" && identityOf(m.addr) != m.is { // another process by now
			m.suspect(errors.New("it was started again"))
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

// leave takes note that a request is over.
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

// attend finds out whether a process is ready, as long as there is doubt.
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
		select { // the longer it takes, the less a moment more matters
		case <-time.After(min(max(time.Since(since)/10, often), seldom)):
		case <-ctx.Done():
		}
	}
}

// look asks a process whether it is ready.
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
	io.CopyN(io.Discard, resp.Body, relay.MaxHeaderBytes) //nolint:errcheck // programs complain of who does not listen
	if resp.StatusCode >= http.StatusBadRequest {
		return fmt.Errorf("%s is answered %s", c.ready, resp.Status)
	}
	return nil
}

// Attend finds out which processes of the applications of this node are ready, until ctx ends. Their requests wait for it.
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

// Ready says whether the process of an application that listens at addr gets requests.
func (p *Proxy) Ready(addr string) bool {
	c, m := p.memberAt(addr)
	if m == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return m.up && !m.leaving && (c.ready == "" || identityOf(m.addr) == m.is)
}

// memberAt is nil where no process of an application listens at addr.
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

// Exchange has swap exchange the process of an application that listens at addr for another one. Before, its requests have
// as long to end as at the end of the gateway, and new ones go to other processes, or wait. It returns when the new one is
// ready, with an error if it is not within http-timeout.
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
	c.peers.Close() // some programs wait for them to end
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
		return fmt.Errorf("the new process is not ready: %w", cmp.Or(ctx.Err(), m.why))
	}
	return nil
}

// await waits until something holds that is asked with the lock held; false when it does not in time.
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
