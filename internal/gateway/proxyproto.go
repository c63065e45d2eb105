package gateway

import (
	"bufio"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"github.com/pires/go-proxyproto"

	"github.com/cohortd/cohort/internal/sys/connlimit"
)

// proxyProtoConn is a connection that starts with a PROXY protocol header (HAProxy, version 1 or 2), which carries the
// address of the original client. The header is mandatory: if it were optional, a client could send its own and spoof
// its address. proxyproto.Conn is not used, because it can neither explain a missing header nor half-close.
type proxyProtoConn struct {
	net.Conn
	timeout time.Duration      // max time to wait for the header
	memory  *connlimit.Account // receives the address of the client; may be nil
	once    sync.Once
	client  *net.TCPAddr // nil if the header has no TCP client address, as in a health check
	rest    []byte       // bytes that were read after the header
	err     error
}

// RemoteAddr returns the address of the original client. It blocks until the header has been read, which is safe
// because net/http calls it from the connection's goroutine.
func (c *proxyProtoConn) RemoteAddr() net.Addr {
	c.once.Do(c.readHeader)
	if c.client != nil {
		return c.client
	}
	return c.Conn.RemoteAddr()
}

func (c *proxyProtoConn) Read(p []byte) (int, error) {
	c.once.Do(c.readHeader)
	if c.err != nil {
		return 0, io.EOF // on any other error net/http would write a response
	}
	if len(c.rest) > 0 {
		n := copy(p, c.rest)
		c.rest = c.rest[n:]
		return n, nil
	}
	return c.Conn.Read(p)
}

// ReadFrom implements io.ReaderFrom, so that files can be sent with sendfile.
func (c *proxyProtoConn) ReadFrom(src io.Reader) (int64, error) { return io.Copy(c.Conn, src) }

// CloseWrite half-closes the underlying connection.
func (c *proxyProtoConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

func (c *proxyProtoConn) readHeader() {
	c.Conn.SetReadDeadline(time.Now().Add(c.timeout))
	defer c.Conn.SetReadDeadline(time.Time{})
	r := bufio.NewReaderSize(c.Conn, 256)
	header, err := proxyproto.Read(r)
	rest, _ := r.Peek(r.Buffered())
	c.err = err

	switch {
	case err == nil:
		c.rest = rest
		if !header.Command.IsLocal() {
			c.client, _ = header.SourceAddr.(*net.TCPAddr)
		}
		if c.client != nil {
			c.memory.SetPeer(c.client)
		}
	case errors.Is(err, proxyproto.ErrNoProxyProtocol) && len(rest) > 0 && isPrintableASCII(rest[:min(len(rest), 4)]):
		c.Conn.SetWriteDeadline(time.Now().Add(handshakeWriteTimeout))
		io.WriteString(c.Conn, badRequestHeader+"This address requires a PROXY protocol header\n")
	}
}
