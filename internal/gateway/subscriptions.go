package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/gateway/subscription"
	"github.com/cohortd/cohort/router"
)

// SubscriptionServerConfig configures the subscription server, with which applications register as upstreams for host
// names.
type SubscriptionServerConfig struct {
	Addr         string // UDP host:port; empty disables the server
	Where        string // file:line
	Keys         *subscription.Keys
	Expiry       time.Duration // time after its last announcement at which an upstream is dropped; default 17 s, as in uWSGI
	MaxClockSkew time.Duration // max clock difference for signed announcements; default 5 min
	Fallback     string        // host whose upstreams serve hosts that have none; empty disables this
}

// SubscribeConfig makes this node announce itself as an upstream to another router's subscription server.
type SubscribeConfig struct {
	Router string // host:port
	Where  string // file:line
	Server subscription.Server
	Key    *subscription.Key // signing key; nil sends unsigned announcements
}

func (s SubscriptionServerConfig) pool() subscription.Pool {
	return subscription.Pool{Keys: s.Keys, Expiry: cmp.Or(s.Expiry, 17*time.Second), MaxClockSkew: cmp.Or(s.MaxClockSkew, 5*time.Minute)}
}

// ListenForSubscriptions runs the subscription server until ctx is canceled. It calls ready once the UDP socket is
// bound.
func (h *Handlers) ListenForSubscriptions(ctx context.Context, ready func()) error {
	s := h.cfg.Subscriptions
	conn, err := new(net.ListenConfig).ListenPacket(ctx, "udp", s.Addr)
	if err != nil {
		return fmt.Errorf("%s: cannot listen for subscriptions on %s: %w", s.Where, s.Addr, unwrapOpError(err))
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	h.log.Info("listening for subscriptions", "addr", conn.LocalAddr().String())
	ready()
	for buffer := make([]byte, 64<<10); ; {
		n, from, err := conn.ReadFrom(buffer)
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err == nil {
			err = h.applySubscription(buffer[:n])
		}
		if err != nil {
			h.warn("subscription packet rejected", "from", from, "err", err)
		}
	}
}

func (h *Handlers) applySubscription(packet []byte) error {
	p, err := subscription.Parse(packet)
	if err != nil {
		return err
	}

	if err := h.checkSubscriber(p.Address); err != nil {
		return err
	}

	changed, err := h.subscribers.Apply(p, time.Now())
	if err != nil {
		return fmt.Errorf("%s for %s: %w", p.Address, p.Host, err)
	}

	if changed {
		h.log.Info("subscription changed", "host", p.Host, "server", p.Address, "unsubscribed", p.Unsubscribe)
	}
	return nil
}

// checkSubscriber returns an error if the upstream at addr may not subscribe. Without keys, any sender can subscribe, so
// a subscription must neither take requests from http-to nor use the node's access to Unix sockets.
func (h *Handlers) checkSubscriber(addr string) error {
	if err := proxy.CheckAddr(addr); err != nil {
		return err
	}

	network, _ := proxy.SplitAddr(addr)
	switch unsigned := h.cfg.Subscriptions.Keys == nil; {
	case h.isOwnAddr(addr):
		return fmt.Errorf("%s is an address of this node, which would cause a proxy loop", addr)
	case unsigned && network != "tcp":
		return fmt.Errorf("%.200q is a Unix socket, which requires subscriptions-sign-check", addr)
	case unsigned && h.defaults.Load().httpTo != nil:
		return errors.New("a subscription can override http-to only with subscriptions-sign-check")
	}
	return nil
}

// Subscribers returns the upstreams that are currently subscribed.
func (h *Handlers) Subscribers() []subscription.Server { return h.subscribers.All(time.Now()) }

// RestoreSubscribers adds the subscribed upstreams of the previous binary after an upgrade. It must be called before
// any request is served. It drops those that the current configuration does not allow.
func (h *Handlers) RestoreSubscribers(servers []subscription.Server) {
	servers = slices.DeleteFunc(slices.Clone(servers), func(s subscription.Server) bool { return h.checkSubscriber(s.Address) != nil })
	h.subscribers.Resume(servers, time.Now())
}

// candidates returns the upstreams to try for a request, in order: the subscribers for its host or else those of
// http-to, and then those of http-fallback.
func (h *Handlers) candidates(r *router.Request, d *DefaultUpstreams) (all []proxy.Candidate) {
	if h.cfg.Subscriptions.Addr != "" {
		host, _ := r.Var("HTTP_HOST")
		servers := h.subscribers.Lookup(host, time.Now())
		if len(servers) == 0 && h.cfg.Subscriptions.Fallback != "" {
			servers = h.subscribers.Lookup(h.cfg.Subscriptions.Fallback, time.Now())
		}
		for _, s := range servers {
			all = append(all, h.proxy.UWSGICandidate(s.Address, s.Modifier1, s.Modifier2, hostBalancer{&h.subscribers, s.Host}))
		}
		all = h.proxy.HealthyFirst(all)
	}

	if len(all) == 0 && d.httpTo != nil {
		all = d.httpTo.Candidates()
	}
	if d.httpFallback != nil {
		all = append(all, d.httpFallback.Candidates()...)
	}
	return all
}

// hostBalancer is the [proxy.Balancer] for the subscribers of one host.
type hostBalancer struct {
	pool *subscription.Pool
	host string
}

func (b hostBalancer) Next() string {
	if servers := b.pool.Lookup(b.host, time.Now()); len(servers) > 0 {
		return servers[0].Address
	}
	return ""
}

// Announce periodically subscribes this node to the configured routers until ctx is canceled. It then unsubscribes,
// unless staySubscribed returns true, as it does during an upgrade.
func (h *Handlers) Announce(ctx context.Context, ready func(), staySubscribed func() bool) error {
	ready()
	var wg sync.WaitGroup
	for _, s := range h.cfg.Subscribe {
		s.Server.Address = cmp.Or(s.Server.Address, h.cfg.uwsgiAddr())
		wg.Go(func() { h.announce(ctx, s, staySubscribed) })
	}
	wg.Wait()
	return nil
}

func (h *Handlers) announce(ctx context.Context, s SubscribeConfig, staySubscribed func() bool) {
	tick := time.NewTicker(cmp.Or(h.cfg.SubscribeFreq, 10*time.Second))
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
			h.warn("failed to send subscription to router", "router", s.Router, "host", s.Server.Host, "err", err)
		}

		select {
		case <-tick.C:
			continue
		case <-ctx.Done():
		}

		if router != nil {
			if !staySubscribed() {
				s.send(router, true) // if this is lost, the subscription expires anyway
			}
			router.Close()
		}
		return
	}
}

func (s SubscribeConfig) send(router net.Conn, unsubscribe bool) error {
	p := subscription.Packet{Server: s.Server, Unsubscribe: unsubscribe, Time: time.Now().Unix()}
	if unsubscribe {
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
func failNoUpstream(r *router.Request) {
	host, _ := r.Var("HTTP_HOST")
	r.Fail(&router.StatusError{Status: http.StatusServiceUnavailable, Err: fmt.Errorf("no upstream has subscribed for host %.100q", host)})
}
