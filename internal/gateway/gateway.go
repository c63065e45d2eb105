// Package gateway is where clients come in: HTTP on TCP and unix sockets, given to one handler.
//
// Run owns everything it starts: it returns when its listeners are closed and the last request is answered, or
// cut off after a grace. What is not proper HTTP is answered with 400, 413 or 431; uWSGI closes the connection.
package gateway

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Gateway serves HTTP on the addresses of its Config.
type Gateway struct {
	cfg     Config
	handler http.Handler
	log     *slog.Logger
	names   names // of certificates

	kept     atomic.Bool         // the end of Run leaves the addresses bound
	sockets  map[string]*os.File // by address: of an earlier program for Run, or of Run for a later one
	conns    sync.WaitGroup      // one for each that is open
	running  sync.WaitGroup      // one for each request, also where the connection was handed over
	refused  atomic.Uint64
	received []atomic.Uint64 // bytes of bodies, by address in the order of the Config
	open     atomic.Int64
	fresh    atomic.Int64 // of these: nothing was asked on them yet
	busy     atomic.Int64 // of these: a request runs
	idle     atomic.Int64 // of these: they wait for another one
	leaving  atomic.Bool  // each answer is the last one on its connection
	addrs    atomic.Pointer[[]net.Addr]
	bound    atomic.Pointer[[]net.Listener] // in the order of the Config
}

// New makes a Gateway that is not listening yet.
func New(cfg Config, handler http.Handler, log *slog.Logger) *Gateway {
	return &Gateway{cfg: cfg.withDefaults(), handler: handler, log: log, received: make([]atomic.Uint64, len(cfg.Listen))}
}

// Stats counts since the start.
type Stats struct {
	Connections int64  // open now
	Refused     uint64 // requests answered with 400, 413 or 431 before any rule saw them
}

// Stats are the counters now.
func (g *Gateway) Stats() Stats {
	return Stats{Connections: g.open.Load(), Refused: g.refused.Load()}
}

// Addrs are the addresses that are bound, in the order of the Config; nil before ready. A port of 0 has become
// the one that the kernel chose.
func (g *Gateway) Addrs() []net.Addr {
	if addrs := g.addrs.Load(); addrs != nil {
		return *addrs
	}
	return nil
}

// Run binds all addresses, or fails with every one that it cannot bind; calls ready; and serves until ctx
// ends. Then running requests get the grace of the Config to finish. One that hangs in a file system is left behind.
func (g *Gateway) Run(ctx context.Context, ready func()) error {
	listeners, err := g.listen(ctx)
	if err != nil {
		return err
	}
	configs, err := g.tlsConfigs()
	if err != nil {
		return errors.Join(err, closeAll(listeners))
	}
	requests, cut := context.WithCancel(context.WithoutCancel(ctx))
	defer cut()
	plain, secure := g.server(requests, false), g.server(requests, true)
	var meet time.Duration
	if g.cfg.Introduced {
		meet = g.cfg.HeaderTimeout
	}
	var serving sync.WaitGroup
	failed := make(chan error, len(listeners))
	for i, l := range listeners {
		server := plain
		if configs[i] != nil {
			server = secure
		}
		serving.Go(func() {
			if err := server.Serve(wrapper{l, &g.cfg.Listen[i], configs[i], g.cfg.SocketTimeout, meet, &g.leaving, &g.received[i], g.cfg.Modifier1, g.cfg.Modifier2}); !errors.Is(err, http.ErrServerClosed) {
				failed <- fmt.Errorf("gateway: serve %s: %w", l.Addr(), err)
			}
		})
	}
	ready()
	select {
	case <-ctx.Done():
		err = nil
	case err = <-failed:
	}
	if g.kept.Load() {
		err = errors.Join(err, g.keep(listeners))
	}
	closeAll(listeners) // one that has failed is closed already
	serving.Wait()      // from here on no connection is new
	g.stop(plain, secure, cut)
	cut() // tunnels have no end of their own
	g.awaitRequests()
	return err
}

// tlsConfigs are those of the addresses; nil for those in the clear.
func (g *Gateway) tlsConfigs() ([]*tls.Config, error) {
	configs := make([]*tls.Config, len(g.cfg.Listen))
	var mistakes []error
	var err error
	if g.names, err = g.cfg.names(); err != nil {
		return nil, err
	}
	for i, l := range g.cfg.Listen {
		if l.TLS == nil {
			continue
		}
		choose, err := g.choose(*l.TLS)
		if err != nil {
			mistakes = append(mistakes, fmt.Errorf("%s: %w", l.Where, err))
			continue
		}
		configs[i] = &tls.Config{GetConfigForClient: choose}
	}
	return configs, errors.Join(mistakes...)
}

// server is net/http's, for requests that live as long as the context at most. It sees connections of TLS as if they
// were in the clear, so that conn can do for them what it does for others; HTTP/2 is for those alone.
func (g *Gateway) server(requests context.Context, secure bool) *http.Server {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(secure)
	return &http.Server{
		Protocols:                    protocols,
		HTTP2:                        &http.HTTP2Config{MaxConcurrentStreams: mostStreams},
		Handler:                      http.HandlerFunc(g.serve),
		ReadHeaderTimeout:            g.cfg.HeaderTimeout,
		IdleTimeout:                  g.cfg.IdleTimeout,
		MaxHeaderBytes:               g.cfg.MaxHeader,
		DisableGeneralOptionsHandler: true, // rules see OPTIONS * too
		ErrorLog:                     slog.NewLogLogger(g.log.Handler(), slog.LevelDebug),
		BaseContext:                  func(net.Listener) context.Context { return requests },
		ConnContext:                  func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) },
		ConnState:                    g.count,
	}
}

// mostStreams is how many requests of one connection are answered at once. Clients that reset them at once are bound by
// it, too.
const mostStreams = 100

func closeAll(listeners []net.Listener) error {
	for _, l := range listeners {
		l.Close()
	}
	return nil
}

// listen binds all addresses or none.
func (g *Gateway) listen(ctx context.Context) ([]net.Listener, error) {
	var listeners []net.Listener
	var addrs []net.Addr
	var mistakes []error
	for _, l := range g.cfg.Listen {
		listener, err := g.bind(ctx, l)
		if err != nil {
			mistakes = append(mistakes, err)
			continue
		}
		listeners, addrs = append(listeners, listener), append(addrs, listener.Addr())
	}
	g.dropUnused()
	if len(mistakes) > 0 {
		closeAll(listeners)
		return nil, errors.Join(mistakes...)
	}
	g.addrs.Store(&addrs)
	g.bound.Store(&listeners)
	for _, addr := range addrs {
		g.log.Info("listening", "addr", addr.String())
	}
	return listeners, nil
}

// connKey is where the conn of a request stands in its context.
type connKey struct{}

// serve looks at what no rule should have to look at, and hands the request on.
func (g *Gateway) serve(w http.ResponseWriter, r *http.Request) {
	c, ours := r.Context().Value(connKey{}).(*conn)
	if ours && c.shaken != nil {
		r.TLS = c.shaken
	}
	switch {
	case r.ProtoMajor > 1 && (r.TLS == nil || r.TLS.NegotiatedProtocol != "h2"):
		g.refuse(w, r, http.StatusHTTPVersionNotSupported) // what a proxy in front took for the body of something else
		return
	case ours && g.misdirected(r, c.listen.TLS):
		g.refuse(w, r, http.StatusMisdirectedRequest)
		return
	case !g.cfg.AllowControl && hasControl(r.RequestURI):
		// A path that ends in %0a matches ^/private$ in one program and not in the next.
		g.refuse(w, r, http.StatusBadRequest)
		return
	case g.cfg.MaxVars > 0 && tooMany(r.Header, g.cfg.MaxVars):
		g.refuse(w, r, http.StatusRequestHeaderFieldsTooLarge)
		return
	case g.cfg.LimitPost > 0 && r.ContentLength > g.cfg.LimitPost:
		g.refuse(w, r, http.StatusRequestEntityTooLarge)
		return
	case g.cfg.LimitPost > 0 && r.Body != http.NoBody: // net/http knows by it that there is no body to wait for
		r.Body = http.MaxBytesReader(w, r.Body, g.cfg.LimitPost)
	}
	switch {
	case !ours:
	case r.ProtoMajor > 1:
		s := newStream(w, r, g.cfg.SocketTimeout, c.received)
		w = s
		defer s.end()
	default:
		w = c.begin(w, r)
		defer c.end(r)
	}
	g.running.Add(1)
	defer g.running.Done()
	if ours && c.listen.ToHTTPS {
		toHTTPS(w, r, c.listen.Port)
		return
	}
	g.handler.ServeHTTP(w, r)
}

// toHTTPS says where the same is encrypted.
func toHTTPS(w http.ResponseWriter, r *http.Request, port string) {
	host, _, err := net.SplitHostPort(r.Host)
	if err != nil {
		host = strings.Trim(r.Host, "[]")
	}
	if host == "" {
		http.Error(w, http.StatusText(http.StatusBadRequest), http.StatusBadRequest)
		return
	}
	if strings.Contains(host, ":") {
		host = "[" + host + "]"
	}
	if port != "" && port != "443" {
		host += ":" + port
	}
	target := r.URL.RequestURI()
	if !strings.HasPrefix(target, "/") {
		target = "/" // OPTIONS *
	}
	w.Header()["Location"] = []string{"https://" + host + target}
	w.WriteHeader(http.StatusMovedPermanently)
}

// tooMany says whether a head has more lines than most.
func tooMany(head http.Header, most int) bool {
	if len(head) > most {
		return true
	}
	n := 0
	for _, lines := range head {
		n += len(lines)
	}
	return n > most
}

func (g *Gateway) refuse(w http.ResponseWriter, r *http.Request, status int) {
	g.refused.Add(1)
	g.log.Debug("request refused", "status", status, "uri", r.RequestURI, "client", r.RemoteAddr)
	if r.ProtoMajor == 1 {
		w.Header().Set("Connection", "close")
	}
	http.Error(w, http.StatusText(status), status)
}

// hasControl says whether the path of a request target has a control byte in it, encoded or not.
func hasControl(target string) bool {
	path, _, _ := strings.Cut(target, "?")
	if strings.IndexByte(path, '%') < 0 {
		return false // net/http refuses plain ones
	}
	for rest := path; ; {
		i := strings.IndexByte(rest, '%')
		if i < 0 || i+2 >= len(rest) {
			return false
		}
		first, second := rest[i+1], rest[i+2]|0x20
		if first == '0' || first == '1' || first == '7' && second == 'f' {
			return true
		}
		rest = rest[i+1:]
	}
}
