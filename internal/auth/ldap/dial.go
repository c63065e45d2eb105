package ldap

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"time"

	goldap "github.com/go-ldap/ldap/v3"
)

// serverTimeout is how long one server may take for what one login asks of it, connecting included.
const serverTimeout = 5 * time.Second

// seconds is how the protocol wants a time limit.
func seconds(d time.Duration) int { return int(d / time.Second) }

// endpoint is how a server is reached.
type endpoint struct {
	url      string // as the rule has it
	network  string // tcp or unix
	address  string
	host     string
	tls      *tls.Config // nil: none
	starttls bool        // it begins in the connection, and not with it
}

// searchConn is a connection to a server. go-ldap waits for answers without end: whoever uses a link sees to it that
// it is cut when the time is over, which ends every wait.
type searchConn struct {
	*goldap.Conn
	raw net.Conn
}

// abort ends the waiting of whoever uses the link. go-ldap's own time limit would have it start a goroutine for every message; it is set
// only now, when its Close could wait for ever without one.
func (l *searchConn) abort() {
	l.SetTimeout(serverTimeout)
	l.raw.Close()
}

// close cuts first: go-ldap's own Close waits for what is being written.
func (l *searchConn) close() {
	l.abort()
	l.Conn.Close()
}

// dialSearchConn connects and lets greet say who is there. It ends with ctx.
func (e *endpoint) dialSearchConn(ctx context.Context, bind func(*searchConn) error) (*searchConn, error) {
	conn, raw, err := e.dial(ctx)
	if err != nil {
		return nil, err
	}
	l := &searchConn{goldap.NewConn(conn, conn != raw), raw}
	l.Start()
	err = abortOnCancel(ctx, l.abort, func() error {
		if e.starttls {
			if err := l.StartTLS(e.tls); err != nil {
				return fmt.Errorf("StartTLS: %w", err)
			}
		}
		return bind(l)
	})
	if err != nil {
		l.close()
		return nil, err
	}
	return l, nil
}

// abortOnCancel cuts what do waits for when ctx ends.
func abortOnCancel(ctx context.Context, abort func(), do func() error) error {
	stop := context.AfterFunc(ctx, abort)
	err := do()
	if !stop() && err == nil {
		return ctx.Err()
	}
	return err
}

// dial gives the connection and what is below its TLS: the same, where TLS does not begin at once.
func (e *endpoint) dial(ctx context.Context) (conn, raw net.Conn, err error) {
	var d net.Dialer
	raw, err = d.DialContext(ctx, e.network, e.address)
	if err != nil || e.tls == nil || e.starttls {
		return raw, raw, err
	}
	secure := tls.Client(raw, e.tls)
	if err := secure.HandshakeContext(ctx); err != nil {
		raw.Close()
		return nil, nil, err
	}
	return secure, raw, nil
}
