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

// bindConn is a minimal synchronous LDAP client that verifies user passwords with simple binds, one at a time (RFC
// 4511, sections 4.1 and 4.2). It avoids go-ldap, which passes every message through several goroutines to multiplex a
// connection; a bindConn has only one caller.
type bindConn struct {
	raw    net.Conn
	conn   net.Conn // raw, or a TLS connection over it
	in     *bufio.Reader
	lastID int64 // messageID of the last request
}

// dialBindConn opens a bindConn, with StartTLS if configured. It fails when ctx is done.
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

// startTLS performs the StartTLS operation (RFC 4511, section 4.14). Extra data before the handshake is an error,
// because an attacker could have injected it.
func (b *bindConn) startTLS(ctx context.Context, cfg *tls.Config) error {
	request := ber.Encode(ber.ClassApplication, ber.TypeConstructed, goldap.ApplicationExtendedRequest, nil, "")
	request.AppendChild(ber.NewString(ber.ClassContext, ber.TypePrimitive, 0, "1.3.6.1.4.1.1466.20037", ""))
	if err := b.roundTrip(request, goldap.ApplicationExtendedResponse); err != nil {
		return fmt.Errorf("StartTLS: %w", err)
	}

	if b.in.Buffered() > 0 {
		return errors.New("StartTLS: server sent unexpected plaintext data before the handshake")
	}

	secure := tls.Client(b.raw, cfg)
	if err := secure.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("StartTLS: %w", err)
	}

	b.conn = secure
	b.in.Reset(secure)
	return nil
}

// bind performs a simple bind as dn. It returns nil if the password is correct, and a *goldap.Error otherwise.
func (b *bindConn) bind(dn, password string) error {
	if dn == "" || password == "" {
		return goldap.NewError(goldap.ErrorEmptyPassword, errors.New("refusing to bind with an empty DN or password, "+
			"which would succeed unauthenticated"))
	}
	request := ber.Encode(ber.ClassApplication, ber.TypeConstructed, goldap.ApplicationBindRequest, nil, "")
	request.AppendChild(ber.NewInteger(ber.ClassUniversal, ber.TypePrimitive, ber.TagInteger, 3, ""))
	request.AppendChild(ber.NewString(ber.ClassUniversal, ber.TypePrimitive, ber.TagOctetString, dn, ""))
	request.AppendChild(ber.NewString(ber.ClassContext, ber.TypePrimitive, 0, password, ""))
	return b.roundTrip(request, goldap.ApplicationBindResponse)
}

// roundTrip sends one operation and returns its result. It succeeds only if the response has the request's messageID
// and the expected type.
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

	if len(response.Children) < 2 || response.Children[0].Value != b.lastID || response.Children[1].ClassType != ber.ClassApplication ||
		response.Children[1].Tag != kind {
		return goldap.NewError(goldap.ErrorUnexpectedResponse, errors.New("LDAP response does not match the request"))
	}
	return goldap.GetLDAPError(response)
}

// maxMessageBytes limits the size of an LDAP message from a server. By default, the BER library allocates whatever
// length a message declares, up to 2 GiB.
const maxMessageBytes = 1 << 20

func init() { ber.MaxPacketLengthBytes = maxMessageBytes }
