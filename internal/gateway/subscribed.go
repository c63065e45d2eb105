package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/gateway/subscription"
	"github.com/cohortd/cohort/router"
)

// Subscriptions is where applications announce themselves for the hosts that they answer for.
type Subscriptions struct {
	Addr     string // host:port, for datagrams; empty: nowhere
	Where    string // file:line
	Keys     *subscription.Keys
	Silent   time.Duration // who says nothing for so long is gone; 0: 17 s, as in uWSGI
	Skew     time.Duration // most that the clock of who signs may be off; 0: 5 min
	Fallback string        // the host whose servers get the requests for hosts without any; empty: none
}

// Subscribe is an announcement of this node to another router.
type Subscribe struct {
	Router string // host:port
	Where  string // file:line
	Server subscription.Server
	Key    *subscription.Key // nil: without a signature
}

func (s Subscriptions) pool() subscription.Pool {
	return subscription.Pool{Keys: s.Keys, Silent: cmp.Or(s.Silent, 17*time.Second), Skew: cmp.Or(s.Skew, 5*time.Minute)}
}

// Listen takes announcements in until ctx ends.
func (o *Origins) Listen(ctx context.Context, ready func()) error {
	s := o.cfg.Subscriptions
	conn, err := new(net.ListenConfig).ListenPacket(ctx, "udp", s.Addr)
	if err != nil {
		return fmt.Errorf("%s: cannot listen for subscriptions on %s: %w", s.Where, s.Addr, cause(err))
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	o.log.Info("listening for subscriptions", "addr", conn.LocalAddr().String())
	ready()
	for buffer := make([]byte, 64<<10); ; {
		n, from, err := conn.ReadFrom(buffer)
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err == nil {
			err = o.announced(buffer[:n])
		}
		if err != nil {
			o.warn("subscription refused", "from", from, "err", err)
		}
	}
}

func (o *Origins) announced(packet []byte) error {
	p, err := subscription.Parse(packet)
	if err != nil {
		return err
	}
	if err := proxy.CheckAddr(p.Address); err != nil {
		return err
	}
	if o.ours(p.Address) {
		return fmt.Errorf("%s is this node, which would ask itself", p.Address)
	}
	changed, err := o.subscribed.Take(p, time.Now())
	if err != nil {
		return fmt.Errorf("%s for %s: %w", p.Address, p.Host, err)
	}
	if changed {
		o.log.Info("subscription changed", "host", p.Host, "server", p.Address, "left", p.Leaves)
	}
	return nil
}

// Subscribed is who has announced himself, for a program that takes the place of this one.
func (o *Origins) Subscribed() []subscription.Server { return o.subscribed.All(time.Now()) }

// Resume goes on with those that an earlier program has left. Nobody may be served yet.
func (o *Origins) Resume(servers []subscription.Server) { o.subscribed.Resume(servers, time.Now()) }

// stops are the servers to ask for a request, one after the other.
func (o *Origins) stops(r *router.Request) (all []proxy.Candidate) {
	if o.cfg.Subscriptions.Addr != "" {
		host, _ := r.Var("HTTP_HOST")
		servers := o.subscribed.For(host, time.Now())
		if len(servers) == 0 && o.cfg.Subscriptions.Fallback != "" {
			servers = o.subscribed.For(o.cfg.Subscriptions.Fallback, time.Now())
		}
		for _, s := range servers {
			all = append(all, o.proxy.UWSGICandidate(s.Address, s.Modifier1, s.Modifier2))
		}
		all = o.proxy.HealthyFirst(all)
	}
	if len(all) == 0 && o.to != nil {
		all = o.to.Candidates()
	}
	if o.last != nil {
		all = append(all, o.last.Candidates()...)
	}
	return all
}

// Announce tells other routers that this node is there until ctx ends, and then that it is not, unless stays says so.
func (o *Origins) Announce(ctx context.Context, ready func(), stays func() bool) error {
	ready()
	var wg sync.WaitGroup
	for _, s := range o.cfg.Subscribe {
		s.Server.Address = cmp.Or(s.Server.Address, o.cfg.socket())
		wg.Go(func() { o.announce(ctx, s, stays) })
	}
	wg.Wait()
	return nil
}

func (o *Origins) announce(ctx context.Context, s Subscribe, stays func() bool) {
	tick := time.NewTicker(cmp.Or(o.cfg.SubscribeFreq, 10*time.Second))
	defer tick.Stop()
	var router net.Conn // the farewell goes by the last one, and waits for no name server
	for {
		conn, err := new(net.Dialer).DialContext(ctx, "udp", s.Router)
		if err == nil {
			if router != nil {
				router.Close()
			}
			router = conn
			err = s.send(router, false)
		}
		if err != nil && ctx.Err() == nil {
			o.warn("not announced", "router", s.Router, "host", s.Server.Host, "err", err)
		}
		select {
		case <-tick.C:
			continue
		case <-ctx.Done():
		}
		if router != nil {
			if !stays() {
				s.send(router, true) //nolint:errcheck // who hears nothing more knows it, too
			}
			router.Close()
		}
		return
	}
}

func (s Subscribe) send(router net.Conn, leaves bool) error {
	p := subscription.Packet{Server: s.Server, Leaves: leaves, Time: time.Now().Unix()}
	if leaves {
		p.Time++ // it may be the same second, and has to grow
	}
	if host, port, err := net.SplitHostPort(p.Address); err == nil && (host == "" || net.ParseIP(host).IsUnspecified()) {
		own, _, _ := net.SplitHostPort(router.LocalAddr().String()) // the address that the router reaches us at
		p.Address = net.JoinHostPort(own, port)
	}
	packet, err := p.Append(nil, s.Key)
	if err == nil {
		_, err = router.Write(packet)
	}
	return err
}

// nobody is the answer where a server should be, and none is.
func nobody(r *router.Request) {
	host, _ := r.Var("HTTP_HOST")
	r.Fail(&router.Error{Status: http.StatusServiceUnavailable, Err: fmt.Errorf("no server has announced itself for %.100q", host)})
}
