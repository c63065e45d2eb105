package ldap

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"

	ber "github.com/go-asn1-ber/asn1-ber"
	goldap "github.com/go-ldap/ldap/v3"
)

// bindConn is a connection on which users log in, one after the other. go-ldap hands each message through several goroutines, so that
// many can ask on one connection; here nobody else does, and who asks writes and reads. Messages: RFC 4511, 4.1 and 4.2.
type bindConn struct {
	raw    net.Conn
	conn   net.Conn // raw, or TLS on it
	in     *bufio.Reader
	lastID int64 // the number of the last message
}

// dialBindConn connects. It ends with ctx.
func (e *endpoint) dialBindConn(ctx context.Context) (*bindConn, error) {
	conn, raw, err := e.dial(ctx)
	if err != nil {
		return nil, err
	}
	b := &bindConn{raw: raw, conn: conn, in: bufio.NewReader(conn)}
	if !e.starttls {
		return b, nil
	}
	if err := abortOnCancel(ctx, b.abort, func() error { return b.startTLS(ctx, e.tls) }); err != nil {
		b.abort()
		return nil, err
	}
	return b, nil
}

func (b *bindConn) abort() { b.raw.Close() }

// startTLS is RFC 4511, 4.14. What a server has sent before the handshake may be somebody else's.
func (b *bindConn) startTLS(ctx context.Context, cfg *tls.Config) error {
	request := ber.Encode(ber.ClassApplication, ber.TypeConstructed, goldap.ApplicationExtendedRequest, nil, "")
	request.AppendChild(ber.NewString(ber.ClassContext, ber.TypePrimitive, 0, "1.3.6.1.4.1.1466.20037", ""))
	if err := b.roundTrip(request, goldap.ApplicationExtendedResponse); err != nil {
		return fmt.Errorf("StartTLS: %w", err)
	}
	if b.in.Buffered() > 0 {
		return errors.New("StartTLS: the server went on in the clear")
	}
	secure := tls.Client(b.raw, cfg)
	if err := secure.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("StartTLS: %w", err)
	}
	b.conn = secure
	b.in.Reset(secure)
	return nil
}

// bind says whether the password is the entry's: nil, or what the directory says, as a *goldap.Error.
func (b *bindConn) bind(dn, password string) error {
	if dn == "" || password == "" {
		return goldap.NewError(goldap.ErrorEmptyPassword, errors.New("a bind without a name or a password succeeds for everybody"))
	}
	request := ber.Encode(ber.ClassApplication, ber.TypeConstructed, goldap.ApplicationBindRequest, nil, "")
	request.AppendChild(ber.NewInteger(ber.ClassUniversal, ber.TypePrimitive, ber.TagInteger, 3, ""))
	request.AppendChild(ber.NewString(ber.ClassUniversal, ber.TypePrimitive, ber.TagOctetString, dn, ""))
	request.AppendChild(ber.NewString(ber.ClassContext, ber.TypePrimitive, 0, password, ""))
	return b.roundTrip(request, goldap.ApplicationBindResponse)
}

// roundTrip sends an operation and reads its result. Only an answer of the right kind to this very message can be a good one.
func (b *bindConn) roundTrip(operation *ber.Packet, kind ber.Tag) error {
	b.lastID++
	message := ber.NewSequence("")
	message.AppendChild(ber.NewInteger(ber.ClassUniversal, ber.TypePrimitive, ber.TagInteger, b.lastID, ""))
	message.AppendChild(operation)
	if _, err := b.conn.Write(message.Bytes()); err != nil {
		return goldap.NewError(goldap.ErrorNetwork, err)
	}
	response, err := ber.ReadPacket(b.in)
	if err != nil {
		return goldap.NewError(goldap.ErrorNetwork, err)
	}
	if len(response.Children) < 2 || response.Children[0].Value != b.lastID || response.Children[1].ClassType != ber.ClassApplication || response.Children[1].Tag != kind {
		return goldap.NewError(goldap.ErrorUnexpectedResponse, errors.New("the server answers something else than it was asked"))
	}
	return goldap.GetLDAPError(response)
}

// maxMessageBytes is how long one message of a server may be. The library would make room for 2 GiB where one says that so much comes.
const maxMessageBytes = 1 << 20

func init() { ber.MaxPacketLengthBytes = maxMessageBytes }
