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

// signingPolicy is what an answer without a Message-Authenticator is worth (RFC 3579, 3.2). One that has it must have
// the right one in any case. Without it a stranger between the two can turn a Reject into an Accept: CVE-2024-3596.
type signingPolicy uint8

const (
	signingRequired signingPolicy = iota // nothing
	signingAuto                          // as much as another, until the server has sent one that has it
	signingOptional                      // as much as another
)

// The parts of a packet: RFC 2865, 3.
const (
	headerLen           = 20
	maxPacketLen        = codec.MaxPacketLength
	authenticatorOffset = 4 // where its 16 bytes begin
	signatureOffset     = headerLen + 2
)

// What is wrong with packets that are no answers. Nobody is told but the log: the true answer may still come.
var (
	errTruncated             = errors.New("it is cut short")
	errMalformed             = errors.New("its attributes are malformed")
	errUnknownID             = errors.New("it answers no request that waits")
	errResponseAuthenticator = errors.New("its Response Authenticator is wrong: is the secret the same on both sides?")
	errMessageAuthenticator  = errors.New("its Message-Authenticator is wrong: is the secret the same on both sides?")
	errUnsigned              = errors.New("it has no Message-Authenticator: let the server send one, or say message_authenticator=auto")
	errUnexpectedCode        = errors.New("it is of a kind that no request asks for")
)

// request is a packet that waits for its answer.
type request struct {
	wire         []byte // what is sent, each time
	secret       []byte
	status       bool                        // Status-Server: the answer says nothing but that the server is there
	verifyServer func(a *codec.Packet) error // whether an Access-Accept shows that the server knows the password; nil: no matter
}

// newPacket begins a request. Its Message-Authenticator comes first: what follows it cannot be chosen to make two
// packets of the same MD5.
func newPacket(code codec.Code, id byte, secret []byte) *codec.Packet {
	p := codec.New(code, secret) // with a Request Authenticator of the system's random source
	p.Identifier = id
	p.Add(rfc2869.MessageAuthenticator_Type, make(codec.Attribute, md5.Size))
	return p
}

// sign encodes the request p.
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

// newStatusRequest asks a server whether it is there: RFC 5997.
func newStatusRequest(id byte, secret []byte, local net.Addr) (*request, error) {
	p := newPacket(codec.CodeStatusServer, id, secret)
	if err := addNASAddress(p, ipFromAddr(local)); err != nil {
		return nil, err
	}
	wire, err := sign(p)
	return &request{wire: wire, secret: secret, status: true}, err
}

// addNASAddress says who asks. RFC 2865 wants it, or a NAS-Identifier, in each request.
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

// response is a packet that was proven to be the answer to a request.
type response struct {
	*codec.Packet
	signed bool // it had a Message-Authenticator
}

// verifyResponse reads an answer to q. It takes none that somebody without the secret could have made; with requiresMessageAuthenticator
// also none without a Message-Authenticator.
func (q *request) verifyResponse(b []byte, needSigned bool) (response, error) {
	if len(b) < headerLen {
		return response{}, errTruncated
	}
	length := int(binary.BigEndian.Uint16(b[2:]))
	if length < headerLen || length > maxPacketLen || length > len(b) {
		return response{}, errTruncated
	}
	b = b[:length] // what comes behind is padding, and in no digest
	if b[1] != q.wire[1] {
		return response{}, errUnknownID
	}
	if sum := q.responseAuthenticator(b); subtle.ConstantTimeCompare(sum[:], b[authenticatorOffset:headerLen]) != 1 {
		return response{}, errResponseAuthenticator
	}
	attributes, err := codec.ParseAttributes(b[headerLen:])
	if err != nil {
		return response{}, errMalformed
	}
	signed, err := q.verifyMessageAuthenticator(b)
	switch {
	case err != nil:
		return response{}, err
	case !signed && needSigned && !q.status:
		return response{}, errUnsigned
	}
	code := codec.Code(b[0])
	switch code {
	case codec.CodeAccessAccept, codec.CodeAccessReject, codec.CodeAccessChallenge:
		return response{&codec.Packet{Code: code, Secret: q.secret, Attributes: attributes}, signed}, nil
	}
	return response{}, errUnexpectedCode
}

// responseAuthenticator is what the Response Authenticator of the answer b must be: RFC 2865, 3.
func (q *request) responseAuthenticator(b []byte) (sum [md5.Size]byte) {
	h := md5.New()
	h.Write(b[:authenticatorOffset])
	h.Write(q.wire[authenticatorOffset:headerLen])
	h.Write(b[headerLen:])
	h.Write(q.secret)
	h.Sum(sum[:0])
	return sum
}

// verifyMessageAuthenticator says whether the answer b has a Message-Authenticator. It is an error if that is wrong, or there are
// two. The attributes of b are well formed.
func (q *request) verifyMessageAuthenticator(b []byte) (bool, error) {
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
	mac := hmac.New(md5.New, q.secret)
	mac.Write(b[:authenticatorOffset])
	mac.Write(q.wire[authenticatorOffset:headerLen])
	mac.Write(b[headerLen:at])
	mac.Write(make([]byte, md5.Size))
	mac.Write(b[at+md5.Size:])
	if !hmac.Equal(mac.Sum(nil), b[at:at+md5.Size]) {
		return false, errMessageAuthenticator
	}
	return true, nil
}

// values are the values of the attributes of one type, in their order.
func (a response) values(t codec.Type) (values []string) {
	for _, avp := range a.Attributes {
		if avp.Type == t {
			values = append(values, string(avp.Attribute))
		}
	}
	return values
}

// addAttribute puts an attribute into p. The library would leave out one that is too long without a word.
func addAttribute(p *codec.Packet, t codec.Type, value []byte) error {
	attribute, err := codec.NewBytes(value)
	if err != nil {
		return fmt.Errorf("attribute %d: %w", t, err)
	}
	p.Add(t, attribute)
	return nil
}
