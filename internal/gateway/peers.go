package gateway

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/router"
)

// peers are the servers that requests are passed on to.
type peers struct {
	connectTimeout time.Duration
	timeout        time.Duration // without a byte, either way
	harakiri       time.Duration // for all of a request, with every server that is asked; 0: any
	spool          *spool
	measuring      measuring
	pooled         *http.Transport
	fresh          *http.Transport // the same with a new connection for each request
	warn           func(message string, facts ...any)
	retried        retries
	known          map[string]*upstream // by address; it does not change once requests come
	crews          []*crew              // neither do these

	mu   sync.Mutex
	down map[string]time.Time // addresses that could not be reached, and when
}

func newPeers(cfg Config, s *spool, warn func(message string, facts ...any)) *peers {
	p := &peers{connectTimeout: cfg.ConnectTimeout, timeout: cfg.Timeout, harakiri: cfg.Harakiri, spool: s, warn: warn, known: map[string]*upstream{}, down: map[string]time.Time{}, measuring: newMeasuring()}
	p.pooled = &http.Transport{
		DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) {
			if real, ok := ctx.Value(addrKey{}).(string); ok {
				addr = real
			}
			conn, err := p.connect(ctx, addr)
			if err != nil {
				return nil, err
			}
			conn.head.Store(-1)           // the transport has a bound of its own
			conn.timeout += p.timeout / 4 // and is the first to give up: it would ask again where the connection fails
			return conn, nil
		},
		DisableCompression:     true,
		MaxIdleConnsPerHost:    128,
		IdleConnTimeout:        cfg.Timeout / 2,
		ResponseHeaderTimeout:  cfg.Timeout,
		MaxResponseHeaderBytes: mostHead,
		ExpectContinueTimeout:  time.Second,
	}
	p.fresh = p.pooled.Clone()
	p.fresh.DisableKeepAlives = true
	return p
}

// addrKey is where the address of a backend stands in the context of a dial.
type addrKey struct{}

func (p *peers) close() {
	p.pooled.CloseIdleConnections()
	p.fresh.CloseIdleConnections() // those that were dialed for a client who left meanwhile
}

// protocol is how a backend is spoken to.
type protocol int

const (
	protocolUWSGI protocol = iota
	protocolHTTP
	protocolFCGI
	protocolSCGI
)

var protocols = map[string]protocol{"uwsgi": protocolUWSGI, "http": protocolHTTP, "fcgi": protocolFCGI, "fastcgi": protocolFCGI, "scgi": protocolSCGI}

// target is one application behind us, on one address or several.
type target struct {
	peers    *peers
	protocol protocol
	addrs    []string
	m1, m2   uint8
	turn     atomic.Uint32
}

// target reads KIND:ADDRESS, or http://ADDRESS; without a kind it is uwsgi.
func (p *peers) target(text string) (*target, error) {
	t := &target{peers: p}
	kind, rest, ok := strings.Cut(text, ":")
	if known, is := protocols[kind]; ok && is {
		t.protocol, text = known, strings.TrimSuffix(strings.TrimPrefix(rest, "//"), "/")
	}
	addr, args, more := strings.Cut(text, ",")
	if more {
		var err error
		if t.m1, t.m2, _, err = modifiers(args); err != nil {
			return nil, err
		}
	}
	if err := checkBackend(addr); err != nil {
		return nil, err
	}
	t.addrs = []string{addr}
	p.know(addr)
	return t, nil
}

// checkBackend judges an address that does not depend on the request.
func checkBackend(addr string) error {
	kind, address := network(addr)
	if address == "" {
		return errors.New("the address is missing")
	}
	if kind == "unix" {
		if !isSocketName(address) {
			return fmt.Errorf("%q is neither HOST:PORT nor the path of a socket", addr)
		}
		return nil
	}
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return fmt.Errorf("%q is not HOST:PORT", addr)
	}
	if n, err := strconv.Atoi(port); err != nil || n < 1 || n > 65535 {
		return fmt.Errorf("%q is not a port", port)
	}
	return nil
}

// httpTo joins the addresses of an option that are not ours; nil without any.
func (p *peers) httpTo(option string, to []To, ours func(addr string) bool) (*target, error) {
	var all *target
	for _, one := range to {
		t, err := p.target(one.Target)
		if err != nil {
			return nil, fmt.Errorf("%s: %s: %w", one.Where, option, err)
		}
		switch {
		case ours(t.addrs[0]): // we answer at once
			delete(p.known, t.addrs[0])
		case all == nil:
			all = t
		case all.protocol != t.protocol:
			return nil, fmt.Errorf("%s: %s: all servers must speak the same protocol", one.Where, option)
		default:
			all.addrs = append(all.addrs, t.addrs...)
		}
	}
	return all, nil
}

const downFor = 2 * time.Second

func (p *peers) isDown(addr string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	at, ok := p.down[addr]
	if ok && time.Since(at) > downFor {
		delete(p.down, addr)
		return false
	}
	return ok
}

// reach dials and remembers who could not be reached.
func (p *peers) reach(r *router.Request, addr string) (*dialogue, error) {
	d, err := p.dial(r.Context(), addr)
	if err == nil {
		return d, nil
	}
	return nil, p.unanswered(r, addr, err, false)
}

func (p *peers) failed(addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	const most = 1024 // addresses may come from requests
	if len(p.down) >= most {
		maps.DeleteFunc(p.down, func(_ string, at time.Time) bool { return time.Since(at) > downFor })
	}
	if len(p.down) < most {
		p.down[addr] = time.Now()
	}
}

// plainAction is fcgi:ADDRESS and scgi:ADDRESS.
func (p *peers) plainAction(kind protocol) router.Builder {
	return func(args string, s *router.Scope) (router.Action, error) {
		addr, err := p.address(args, s)
		if err != nil {
			return nil, err
		}
		return func(r *router.Request) router.Verdict {
			ask := p.askFCGI
			if kind == protocolSCGI {
				ask = p.askSCGI
			}
			to := addr.Expand(r)
			if err := p.tally(r, to, ask(r, to)); err != nil {
				r.Abort(err)
			}
			return router.Break
		}, nil
	}
}

// address checks an address as far as it is known.
func (p *peers) address(addr string, s *router.Scope) (router.Text, error) {
	text := s.Text(addr)
	if constant, ok := text.Constant(); ok {
		if err := checkBackend(constant); err != nil {
			return text, err
		}
		p.know(constant)
	}
	return text, nil
}
