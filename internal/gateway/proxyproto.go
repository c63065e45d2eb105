package gateway

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"
)

// proxyProtoConn is a connection that starts with a PROXY protocol header (HAProxy, version 1 or 2), which carries the
// address of the original client. The header is mandatory: if it were optional, a client could send its own and spoof
// its address.
type proxyProtoConn struct {
	net.Conn
	timeout time.Duration // max time to wait for the header
	once    sync.Once
	client  net.Addr // nil if the header has no client address, as in a health check
	rest    []byte   // bytes that were read after the header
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
	data := make([]byte, 0, maxProxyHeaderBytes)
	for {
		n, err := c.Conn.Read(data[len(data):cap(data)])
		data = data[:len(data)+n]
		client, size, bad := parseProxyHeader(data)
		switch {
		case bad != nil && isPrintableASCII(data[:min(len(data), 4)]):
			c.Conn.SetWriteDeadline(time.Now().Add(handshakeWriteTimeout))
			io.WriteString(c.Conn, badRequestHeader+"This address requires a PROXY protocol header\n")
			fallthrough
		case bad != nil:
			c.err = bad
			return
		case size > 0:
			if client.IsValid() {
				c.client = net.TCPAddrFromAddrPort(client)
			}
			c.rest = bytes.Clone(data[size:])
			return
		case err != nil:
			c.err = err
			return
		}
	}
}

// maxProxyHeaderBytes is the max size of a PROXY protocol header. It leaves space for the extensions of version 2;
// version 1 needs at most 107 bytes.
const maxProxyHeaderBytes = 2048

var (
	errBadProxyHeader = errors.New("missing or invalid PROXY protocol header")
	proxyV2Signature  = []byte("\r\n\r\n\x00\r\nQUIT\n")
)

// parseProxyHeader parses a PROXY protocol header, as specified by HAProxy, from the start of data. size is the length
// of the header, or 0 if more data is needed. client is invalid if the header has no TCP client address.
func parseProxyHeader(data []byte) (client netip.AddrPort, size int, err error) {
	switch {
	case sharesPrefix(data, proxyV2Signature):
		return parseProxyHeaderV2(data)
	case !sharesPrefix(data, []byte("PROXY ")):
		return client, 0, errBadProxyHeader
	}
	const longest = 107
	line, _, whole := bytes.Cut(data, []byte("\r\n"))
	switch {
	case len(line)+2 > longest:
		return client, 0, errBadProxyHeader
	case !whole:
		return client, 0, nil
	}
	size = len(line) + 2
	words := strings.Split(string(line), " ")
	if words[1] == "UNKNOWN" {
		return client, size, nil
	}
	if len(words) != 6 || words[1] != "TCP4" && words[1] != "TCP6" {
		return client, 0, errBadProxyHeader
	}
	client, err = netip.ParseAddrPort(net.JoinHostPort(words[2], words[4]))
	if err != nil || client.Addr().Is4() != (words[1] == "TCP4") || client.Addr().Zone() != "" {
		return netip.AddrPort{}, 0, errBadProxyHeader
	}
	return client, size, nil
}

// sharesPrefix reports whether either argument is a prefix of the other.
func sharesPrefix(data, words []byte) bool {
	n := min(len(data), len(words))
	return bytes.Equal(data[:n], words[:n])
}

func parseProxyHeaderV2(data []byte) (client netip.AddrPort, size int, err error) {
	const header = 16 // signature, version and command, family, length
	if len(data) < header {
		return client, 0, nil
	}
	command, family := data[12], data[13]
	size = header + int(binary.BigEndian.Uint16(data[14:]))
	length := map[byte]int{0x11: 4, 0x21: 16}[family] // size of an IPv4 or IPv6 address; 0 unless the transport is TCP
	switch {
	case command != 0x20 && command != 0x21, size > maxProxyHeaderBytes, command == 0x21 && size < header+2*length+4:
		return client, 0, errBadProxyHeader
	case len(data) < size:
		return client, 0, nil
	case command == 0x20 || length == 0: // the LOCAL command, or a client that has no TCP address
		return client, size, nil
	}
	addr, _ := netip.AddrFromSlice(data[header : header+length])
	return netip.AddrPortFrom(addr, binary.BigEndian.Uint16(data[header+2*length:])), size, nil
}
