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

// SubscriptionServerConfig configures the subscription server, with which applications register as upstreams for host
// names.
type Subscriptions struct {
	Addr     string // UDP host:port; empty disables the server
	Where    string // file:line
	Keys     *subscription.Keys
	Silent   time.Duration // time after its last announcement at which an upstream is dropped; default 17 s, as in uWSGI
	Skew     time.Duration // max clock difference for signed announcements; default 5 min
	Fallback string        // host whose upstreams serve hosts that have none; empty disables this
}

// SubscribeConfig makes this node announce itself as an upstream to another router's subscription server.
type Subscribe struct {
	Router string // host:port
	Where  string // file:line
	Server subscription.Server
	Key    *subscription.Key // signing key; nil sends unsigned announcements
}

func (s Subscriptions) pool() subscription.Pool {
	return subscription.Pool{Keys: s.Keys, Silent: cmp.Or(s.Silent, 17*time.Second), Skew: cmp.Or(s.Skew, 5*time.Minute)}
}

// ListenForSubscriptions runs the subscription server until ctx is canceled. It calls ready once the UDP socket is
// bound.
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
			o.warn("subscription packet rejected", "from", from, "err", err)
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
		return fmt.Errorf("%s is an address of this node, which would cause a proxy loop", p.Address)
	}
	changed, err := o.subscribed.Take(p, time.Now())
	if err != nil {
		return fmt.Errorf("%s for %s: %w", p.Address, p.Host, err)
	}
	if changed {
		o.log.Info("subscription changed", "host", p.Host, "server", p.Address, "unsubscribed", p.Leaves)
	}
	return nil
}

// Subscribers returns the upstreams that are currently subscribed.
func (o *Origins) Subscribed() []subscription.Server { return o.subscribed.All(time.Now()) }

// RestoreSubscribers adds the subscribed upstreams of the previous binary after an upgrade. It must be called before
// any request is served.
func (o *Origins) Resume(servers []subscription.Server) { o.subscribed.Resume(servers, time.Now()) }

// candidates returns the upstreams to try for a request, in order: the subscribers for its host or else those of
// http-to, and then those of http-fallback.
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

// Announce periodically subscribes this node to the configured routers until ctx is canceled. It then unsubscribes,
// unless staySubscribed returns true, as it does during an upgrade.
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
	var router net.Conn // reused to unsubscribe, so that shutdown does not wait for DNS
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
			o.warn("failed to send subscription to router", "router", s.Router, "host", s.Server.Host, "err", err)
		}
		select {
		case <-tick.C:
			continue
		case <-ctx.Done():
		}
		if router != nil {
			if !stays() {
				s.send(router, true) //nolint:errcheck // if this is lost, the subscription expires anyway
			}
			router.Close()
		}
		return
	}
}

func (s Subscribe) send(router net.Conn, leaves bool) error {
	p := subscription.Packet{Server: s.Server, Leaves: leaves, Time: time.Now().Unix()}
	if leaves {
		p.Time++ // timestamps must increase, even within one second
	}
	if host, port, err := net.SplitHostPort(p.Address); err == nil && (host == "" || net.ParseIP(host).IsUnspecified()) {
		own, _, _ := net.SplitHostPort(router.LocalAddr().String()) // the local address that the router can reach
		p.Address = net.JoinHostPort(own, port)
	}
	packet, err := p.Append(nil, s.Key)
	if err == nil {
		_, err = router.Write(packet)
	}
	return err
}

// failNoUpstream responds with 503 because no upstream has subscribed for the request's host.
func nobody(r *router.Request) {
	host, _ := r.Var("HTTP_HOST")
	r.Fail(&router.Error{Status: http.StatusServiceUnavailable, Err: fmt.Errorf("no upstream has subscribed for host %.100q", host)})
}
