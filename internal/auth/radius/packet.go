package radius

import (
	"crypto/hmac"
	"crypto/md5"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"net"

	codec "layeh.com/radius"
	"layeh.com/radius/rfc2865"
	"layeh.com/radius/rfc2869"
	"layeh.com/radius/rfc3162"
)

// signingPolicy determines whether a response without a Message-Authenticator (RFC 3579, section 3.2) is accepted. If
// the attribute is present, it must always be valid. Without it, an on-path attacker can turn an Access-Reject into an
// Access-Accept (CVE-2024-3596).
type signingPolicy uint8

const (
	signingRequired signingPolicy = iota // discard unsigned responses
	signingAuto                          // accept them until the server has sent a signed response
	signingOptional                      // always accept them
)

// Sizes and offsets in a RADIUS packet, in bytes (RFC 2865, section 3).
const (
	headerLen           = 20
	maxPacketLen        = codec.MaxPacketLength
	authenticatorOffset = 4 // the Authenticator field is 16 bytes long
	signatureOffset     = headerLen + 2
)

// Reasons for discarding a received packet. They are only logged and do not fail the request, because the genuine
// response may still arrive.
var (
	errTruncated             = errors.New("packet is truncated")
	errMalformed             = errors.New("packet has malformed attributes")
	errUnknownID             = errors.New("packet matches no pending request")
	errResponseAuthenticator = errors.New("invalid Response Authenticator; check that the shared secret matches the server's")
	errMessageAuthenticator  = errors.New("invalid Message-Authenticator; check that the shared secret matches the server's")
	errUnsigned              = errors.New("response has no Message-Authenticator; enable it on the server or set message_authenticator=auto")
	errUnexpectedCode        = errors.New("unexpected RADIUS packet code")
)

// request is an encoded RADIUS request with the state that is needed to verify its response.
type request struct {
	wire         []byte // encoded packet, identical for every retransmission
	secret       []byte
	status       bool                        // a Status-Server request, whose response shows only that the server is up
	verifyServer func(a *codec.Packet) error // checks that an Access-Accept proves knowledge of the password; may be nil
}

// newPacket creates a request with a placeholder Message-Authenticator. The attribute comes first, so that an attacker
// cannot choose the later attributes to produce an MD5 collision.
func newPacket(code codec.Code, id byte, secret []byte) *codec.Packet {
	p := codec.New(code, secret) // takes the Request Authenticator from crypto/rand
	p.Identifier = id
	p.Add(rfc2869.MessageAuthenticator_Type, make(codec.Attribute, md5.Size))
	return p
}

// sign encodes the request p and fills in its Message-Authenticator.
func sign(p *codec.Packet) ([]byte, error) {
	wire, err := p.Encode()
	if err != nil {
		return nil, err
	}
	mac := hmac.New(md5.New, p.Secret)
	mac.Write(wire)
	copy(wire[signatureOffset:], mac.Sum(nil))
	return wire, nil
}

// newStatusRequest creates a Status-Server request (RFC 5997), which checks that a server is up.
func newStatusRequest(id byte, secret []byte, local net.Addr) (*request, error) {
	p := newPacket(codec.CodeStatusServer, id, secret)
	if err := addNASAddress(p, ipFromAddr(local)); err != nil {
		return nil, err
	}
	wire, err := sign(p)
	return &request{wire: wire, secret: secret, status: true}, err
}

// addNASAddress adds NAS-IP-Address or NAS-IPv6-Address to p. RFC 2865 requires an address or a NAS-Identifier in every
// request.
func addNASAddress(p *codec.Packet, ip net.IP) error {
	if ip.To4() != nil {
		return rfc2865.NASIPAddress_Add(p, ip)
	}
	return rfc3162.NASIPv6Address_Add(p, ip)
}

func ipFromAddr(a net.Addr) net.IP {
	switch a := a.(type) {
	case *net.UDPAddr:
		return a.IP
	case *net.TCPAddr:
		return a.IP
	}
	return net.IPv4zero
}

// response is a RADIUS packet that has been verified as the response to a request.
type response struct {
	*codec.Packet
	signed bool // the packet had a valid Message-Authenticator
}

// verifyResponse parses b and checks that it is a response to r from a server that has the shared secret. If needSigned
// is true, it also requires a Message-Authenticator.
func (r *request) verifyResponse(b []byte, needSigned bool) (response, error) {
	if len(b) < headerLen {
		return response{}, errTruncated
	}

	length := int(binary.BigEndian.Uint16(b[2:]))
	if length < headerLen || length > maxPacketLen || length > len(b) {
		return response{}, errTruncated
	}

	b = b[:length] // bytes past Length are padding, which no digest covers
	if b[1] != r.wire[1] {
		return response{}, errUnknownID
	}

	if sum := r.responseAuthenticator(b); subtle.ConstantTimeCompare(sum[:], b[authenticatorOffset:headerLen]) != 1 {
		return response{}, errResponseAuthenticator
	}

	attributes, err := codec.ParseAttributes(b[headerLen:])
	if err != nil {
		return response{}, errMalformed
	}

	signed, err := r.verifyMessageAuthenticator(b)
	switch {
	case err != nil:
		return response{}, err
	case !signed && needSigned && !r.status:
		return response{}, errUnsigned
	}

	code := codec.Code(b[0])
	switch code {
	case codec.CodeAccessAccept, codec.CodeAccessReject, codec.CodeAccessChallenge:
		return response{&codec.Packet{Code: code, Secret: r.secret, Attributes: attributes}, signed}, nil
	}
	return response{}, errUnexpectedCode
}

// responseAuthenticator computes the expected Response Authenticator of the response b (RFC 2865, section 3).
func (r *request) responseAuthenticator(b []byte) (sum [md5.Size]byte) {
	h := md5.New()
	h.Write(b[:authenticatorOffset])
	h.Write(r.wire[authenticatorOffset:headerLen])
	h.Write(b[headerLen:])
	h.Write(r.secret)
	h.Sum(sum[:0])
	return sum
}

// verifyMessageAuthenticator reports whether the response b has a Message-Authenticator. It returns an error if the
// attribute is invalid or occurs twice. The attributes of b must be well formed.
func (r *request) verifyMessageAuthenticator(b []byte) (bool, error) {
	at := 0
	for i := headerLen; i < len(b); i += int(b[i+1]) {
		if codec.Type(b[i]) != rfc2869.MessageAuthenticator_Type {
			continue
		}
		if at != 0 || b[i+1] != 2+md5.Size {
			return false, errMessageAuthenticator
		}
		at = i + 2
	}

	if at == 0 {
		return false, nil
	}

	mac := hmac.New(md5.New, r.secret)
	mac.Write(b[:authenticatorOffset])
	mac.Write(r.wire[authenticatorOffset:headerLen])
	mac.Write(b[headerLen:at])
	mac.Write(make([]byte, md5.Size))
	mac.Write(b[at+md5.Size:])
	if !hmac.Equal(mac.Sum(nil), b[at:at+md5.Size]) {
		return false, errMessageAuthenticator
	}
	return true, nil
}

// values returns the values of all attributes of type t, in packet order.
func (r response) values(t codec.Type) (values []string) {
	for _, avp := range r.Attributes {
		if avp.Type == t {
			values = append(values, string(avp.Attribute))
		}
	}
	return values
}

// addAttribute adds an attribute to p, or returns an error if it is too long. The library would drop it silently.
func addAttribute(p *codec.Packet, t codec.Type, value []byte) error {
	attribute, err := codec.NewBytes(value)
	if err != nil {
		return fmt.Errorf("attribute %d: %w", t, err)
	}
	p.Add(t, attribute)
	return nil
}
