package gateway

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"time"

	"github.com/cohortd/cohort/internal/gateway/cgi"
	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/gateway/static"
)

// Config is what the ini says of the gateway. Times and sizes of zero mean the default.
type Config struct {
	Listen        []Listen
	HeaderTimeout time.Duration // from the first byte of a request to the end of its head; default 10 s
	IdleTimeout   time.Duration // how long a connection may wait for its next request; default 60 s
	StopGrace     time.Duration // how long running requests may take once the gateway stops; default 10 s
	MaxHeader     int           // most bytes of a request's head, above it 431; default 64 KiB
	LimitPost     int64         // most bytes of a request's body, above it 413; 0 is no limit
	AllowControl  bool          // let requests pass whose path has control bytes in it, such as %00 and %0a
	MaxVars       int           // most lines of a request's head, above it 431; 0: as many as fit
	SocketTimeout time.Duration // how long a client may take to send or take some of a body; default 60 s
	Introduced    bool          // connections begin with the PROXY protocol, but for those of the uwsgi protocol

	SNI         []SNI
	SNIDir      SNIDir      // for names that have no SNI
	ReusePort   bool        // others may listen on the same addresses
	Freebind    bool        // addresses may come to this machine later
	SocketMode  fs.FileMode // of unix sockets; 0: what the umask leaves
	SocketOwner *Owner      // of unix sockets; nil: who runs the node

	Static    static.Config
	MimeFiles []string // of content types, in the form of /etc/mime.types
	CGI       cgi.Config
	Mounts    []Mount
	Handlers  map[string]http.Handler // of the Go program around the gateway, by the prefix each is for
	To        []proxy.UpstreamConfig  // http-to: the servers of modifier 0
	Fallback  []proxy.UpstreamConfig  // http-fallback: who is asked where none of these answers

	Subscriptions Subscriptions // servers of modifier 0 that come by themselves; others only where there is none for a host
	Subscribe     []Subscribe
	SubscribeFreq time.Duration // default 10 s

	DefaultApp, DefaultWhere string // the mount of requests that no mount is for, by its prefix or its number; file:line
	NoDefaultApp             bool   // there is none, whatever DefaultApp says
	IgnoreScript             bool   // SCRIPT_NAME chooses no mount

	Modifier1, Modifier2 uint8           // the handler that requests begin with
	Allowed              []uint8         // the values of modifier1 that are answered; nil: all
	Remap                map[uint8]uint8 // what counts in place of a modifier1
	ConnectTimeout       time.Duration   // for a backend to take a connection; default 5 s
	Timeout              time.Duration   // for a backend to send or take some bytes; default 60 s
	Harakiri             time.Duration   // for backends to answer a request altogether; 0: any
	Transformation       int             // most bytes of a body that a transformation holds; default 16 MiB
}

// Listen is one address for clients, or for web servers in front.
type Listen struct {
	Addr  string // ip:port, :port, a path of a unix socket, or fd:NAME for one that a service manager has bound
	Where string // file:line, for messages
	TLS   *TLS   // nil: in the clear
	Front Wire   // the clients are web servers that speak this; they are believed what they say of theirs. Empty: HTTP

	ToHTTPS bool   // http-to-https: answer with nothing but where the same is encrypted
	Port    string // the port of that; empty: 443
}

// Check reports every mistake in c.
func (c Config) Check() error {
	var mistakes []error
	for name, value := range map[string]int64{
		"http header timeout": int64(c.HeaderTimeout), "http idle timeout": int64(c.IdleTimeout), "http stop grace": int64(c.StopGrace),
		"http header size": int64(c.MaxHeader), "limit-post": c.LimitPost, "max-vars": int64(c.MaxVars), "socket-timeout": int64(c.SocketTimeout),
		"http-connect-timeout": int64(c.ConnectTimeout), "http-timeout": int64(c.Timeout), "cgi-timeout": int64(c.CGI.Timeout),
	} {
		if value < 0 {
			mistakes = append(mistakes, fmt.Errorf("%s: %d is below zero", name, value))
		}
	}
	places := map[string]string{}
	for _, l := range c.Listen {
		if err := l.check(); err != nil {
			mistakes = append(mistakes, fmt.Errorf("%s: %w", l.Where, err))
		}
		if first, ok := places[l.Addr]; ok {
			mistakes = append(mistakes, fmt.Errorf("%s: %s is in use since %s", l.Where, l.Addr, first))
		}
		places[l.Addr] = l.Where
	}
	for _, s := range c.Subscribe {
		if s.Server.Address == "" && c.socket() == "" {
			mistakes = append(mistakes, fmt.Errorf("%s: routers speak the uwsgi protocol, and nothing answers that here: add socket = HOST:PORT", s.Where))
		}
	}
	_, err := c.names()
	mistakes = append(mistakes, c.checkCertificates(false), err, c.SNIDir.check(), c.Static.Validate(), c.CGI.Validate())
	return errors.Join(mistakes...)
}

// Dated tells of certificates that have expired or are not valid yet. They are no mistakes: a node starts, and serves them.
func (c Config) Dated() error { return c.checkCertificates(true) }

func (c Config) checkCertificates(dated bool) error {
	var wrong []error
	check := func(t TLS, where string) {
		if _, err := t.load(time.Now()); err != nil && errors.Is(err, errDated) == dated {
			wrong = append(wrong, fmt.Errorf("%s: %w", where, err))
		}
	}
	for _, l := range c.Listen {
		if l.TLS != nil {
			check(*l.TLS, l.Where)
		}
	}
	for _, s := range c.SNI {
		check(s.TLS, s.Where)
	}
	return errors.Join(wrong...)
}

// socket is the first address for servers that speak the uwsgi protocol.
func (c Config) socket() string {
	for _, l := range c.Listen {
		if l.Front == WireUWSGI {
			return l.Addr
		}
	}
	return ""
}

func (c Config) withDefaults() Config {
	c.HeaderTimeout = cmp.Or(c.HeaderTimeout, 10*time.Second)
	c.IdleTimeout = cmp.Or(c.IdleTimeout, 60*time.Second)
	c.StopGrace = cmp.Or(c.StopGrace, 10*time.Second)
	c.MaxHeader = cmp.Or(c.MaxHeader, 64<<10)
	c.SocketTimeout = cmp.Or(c.SocketTimeout, 60*time.Second)
	c.ConnectTimeout = cmp.Or(c.ConnectTimeout, 5*time.Second)
	c.Timeout = cmp.Or(c.Timeout, 60*time.Second)
	c.CGI.Timeout = cmp.Or(c.CGI.Timeout, 60*time.Second)
	return c
}
