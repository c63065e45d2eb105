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

// introduced is a connection that a server in front passes on, which says first whose it is: the PROXY protocol of HAProxy,
// versions 1 and 2. Without such words nothing is answered: to guess would let a client introduce itself.
type introduced struct {
	net.Conn
	patience time.Duration // for the introduction
	once     sync.Once
	client   net.Addr // nil: the server in front asks for itself, or does not know
	rest     []byte   // was read with the introduction
	err      error
}

// RemoteAddr waits for the introduction. net/http asks for it in the goroutine of the connection.
func (c *introduced) RemoteAddr() net.Addr {
	c.once.Do(c.meet)
	if c.client != nil {
		return c.client
	}
	return c.Conn.RemoteAddr()
}

func (c *introduced) Read(p []byte) (int, error) {
	c.once.Do(c.meet)
	if c.err != nil {
		return 0, io.EOF // net/http would answer anything else
	}
	if len(c.rest) > 0 {
		n := copy(p, c.rest)
		c.rest = c.rest[n:]
		return n, nil
	}
	return c.Conn.Read(p)
}

// ReadFrom lets the kernel send files.
func (c *introduced) ReadFrom(src io.Reader) (int64, error) { return io.Copy(c.Conn, src) }

// CloseWrite is that of the connection.
func (c *introduced) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}

func (c *introduced) meet() {
	c.Conn.SetReadDeadline(time.Now().Add(c.patience))
	defer c.Conn.SetReadDeadline(time.Time{})
	said := make([]byte, 0, longestIntroduction)
	for {
		n, err := c.Conn.Read(said[len(said):cap(said)])
		said = said[:len(said)+n]
		client, size, bad := introduction(said)
		switch {
		case bad != nil && isText(said[:min(len(said), 4)]):
			c.Conn.SetWriteDeadline(time.Now().Add(beforeRequest))
			io.WriteString(c.Conn, badRequest+"This address is for servers that speak the PROXY protocol\n")
			fallthrough
		case bad != nil:
			c.err = bad
			return
		case size > 0:
			if client.IsValid() {
				c.client = net.TCPAddrFromAddrPort(client)
			}
			c.rest = bytes.Clone(said[size:])
			return
		case err != nil:
			c.err = err
			return
		}
	}
}

// longestIntroduction has room for what version 2 may say besides; all of version 1 are 107 bytes.
const longestIntroduction = 2048

var (
	errNoIntroduction = errors.New("no introduction")
	secondVersion     = []byte("\r\n\r\n\x00\r\nQUIT\n")
)

// introduction reads the beginning of a connection, by the PROXY protocol's specification of HAProxy. Size is how long it is;
// 0: more has to come. The client is not valid where it is nobody's, or not of TCP.
func introduction(said []byte) (client netip.AddrPort, size int, err error) {
	switch {
	case hasBeginning(said, secondVersion):
		return binaryIntroduction(said)
	case !hasBeginning(said, []byte("PROXY ")):
		return client, 0, errNoIntroduction
	}
	const longest = 107
	line, _, whole := bytes.Cut(said, []byte("\r\n"))
	switch {
	case len(line)+2 > longest:
		return client, 0, errNoIntroduction
	case !whole:
		return client, 0, nil
	}
	size = len(line) + 2
	words := strings.Split(string(line), " ")
	if words[1] == "UNKNOWN" {
		return client, size, nil
	}
	if len(words) != 6 || words[1] != "TCP4" && words[1] != "TCP6" {
		return client, 0, errNoIntroduction
	}
	client, err = netip.ParseAddrPort(net.JoinHostPort(words[2], words[4]))
	if err != nil || client.Addr().Is4() != (words[1] == "TCP4") || client.Addr().Zone() != "" {
		return netip.AddrPort{}, 0, errNoIntroduction
	}
	return client, size, nil
}

// hasBeginning says whether one of both begins with the other.
func hasBeginning(said, words []byte) bool {
	n := min(len(said), len(words))
	return bytes.Equal(said[:n], words[:n])
}

func binaryIntroduction(said []byte) (client netip.AddrPort, size int, err error) {
	const head = 16 // the beginning, version and command, family, length
	if len(said) < head {
		return client, 0, nil
	}
	command, family := said[12], said[13]
	size = head + int(binary.BigEndian.Uint16(said[14:]))
	length := map[byte]int{0x11: 4, 0x21: 16}[family] // of an address of TCP
	switch {
	case command != 0x20 && command != 0x21, size > longestIntroduction, command == 0x21 && size < head+2*length+4:
		return client, 0, errNoIntroduction
	case len(said) < size:
		return client, 0, nil
	case command == 0x20 || length == 0: // the server asks for itself, or for somebody who has no such address
		return client, size, nil
	}
	addr, _ := netip.AddrFromSlice(said[head : head+length])
	return netip.AddrPortFrom(addr, binary.BigEndian.Uint16(said[head+2*length:])), size, nil
}
