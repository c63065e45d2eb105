package ldap

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"time"

	goldap "github.com/go-ldap/ldap/v3"

	"github.com/cohortd/cohort/internal/sys/safepath"
)

// serverTimeout is the longest time that one server may take for one login, including connecting.
const serverTimeout = 5 * time.Second

// seconds converts d to whole seconds, the unit of a search request's timeLimit.
func seconds(d time.Duration) int { return int(d / time.Second) }

// endpoint holds the address and TLS settings of one LDAP server.
type endpoint struct {
	url      string // as written in the rule
	network  string // "tcp" or "unix"
	address  string
	host     string
	tls      *tls.Config // nil if the connection is unencrypted
	starttls bool        // negotiate TLS with StartTLS instead of at connect time
}

// searchConn is a go-ldap connection that is used for searches. go-ldap waits for responses indefinitely, so the caller
// must call abort at its deadline, which unblocks all pending operations.
type searchConn struct {
	*goldap.Conn
	raw net.Conn
}

// abort closes the socket to unblock pending operations. It also sets go-ldap's timeout, without which Close could
// block forever. The timeout is not set earlier because it costs a goroutine per message.
func (c *searchConn) abort() {
	c.SetTimeout(serverTimeout)
	c.raw.Close()
}

// close aborts the connection before closing it, because go-ldap's Close waits for pending writes.
func (c *searchConn) close() {
	c.abort()
	c.Conn.Close()
}

// dialSearchConn opens a searchConn and authenticates it with bind. It fails when ctx is done.
func (e *endpoint) dialSearchConn(ctx context.Context, bind func(*searchConn) error) (*searchConn, error) {
	conn, raw, err := e.dial(ctx)
	if err != nil {
		return nil, err
	}

	c := &searchConn{goldap.NewConn(conn, conn != raw), raw}
	c.Start()
	err = abortOnCancel(ctx, c.abort, func() error {
		if e.starttls {
			if err := c.StartTLS(e.tls); err != nil {
				return fmt.Errorf("StartTLS: %w", err)
			}
		}
		return bind(c)
	})
	if err != nil {
		c.close()
		return nil, err
	}
	return c, nil
}

// abortOnCancel runs do, and calls abort to unblock it if ctx is done first.
func abortOnCancel(ctx context.Context, abort func(), do func() error) error {
	stop := context.AfterFunc(ctx, abort)
	err := do()
	if !stop() && err == nil {
		return ctx.Err()
	}
	return err
}

// dial connects to the server and returns the connection and its underlying socket. They differ only for ldaps://.
func (e *endpoint) dial(ctx context.Context) (conn, raw net.Conn, err error) {
	raw, err = safepath.Dial(ctx, e.network, e.address)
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
