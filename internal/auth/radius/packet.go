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

// signing is what an answer without a Message-Authenticator is worth (RFC 3579, 3.2). One that has it must have
// the right one in any case. Without it a stranger between the two can turn a Reject into an Accept: CVE-2024-3596.
type signing uint8

const (
	require  signing = iota // nothing
	auto                    // as much as another, until the server has sent one that has it
	optional                // as much as another
)

// The parts of a packet: RFC 2865, 3.
const (
	headLength    = 20
	mostLength    = codec.MaxPacketLength
	authenticator = 4 // where its 16 bytes begin
	signature     = headLength + 2
)

// What is wrong with packets that are no answers. Nobody is told but the log: the true answer may still come.
var (
	errShort     = errors.New("it is cut short")
	errMalformed = errors.New("its attributes are malformed")
	errStray     = errors.New("it answers no request that waits")
	errForged    = errors.New("its Response Authenticator is wrong: is the secret the same on both sides?")
	errSignature = errors.New("its Message-Authenticator is wrong: is the secret the same on both sides?")
	errUnsigned  = errors.New("it has no Message-Authenticator: let the server send one, or say message_authenticator=auto")
	errCode      = errors.New("it is of a kind that no request asks for")
)

// request is a packet that waits for its answer.
type request struct {
	wire   []byte // what is sent, each time
	secret []byte
	status bool                        // Status-Server: the answer says nothing but that the server is there
	proven func(a *codec.Packet) error // whether an Access-Accept shows that the server knows the password; nil: no matter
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
	copy(wire[signature:], mac.Sum(nil))
	return wire, nil
}

// newStatus asks a server whether it is there: RFC 5997.
func newStatus(id byte, secret []byte, local net.Addr) (*request, error) {
	p := newPacket(codec.CodeStatusServer, id, secret)
	if err := nasAddress(p, addrOf(local)); err != nil {
		return nil, err
	}
	wire, err := sign(p)
	return &request{wire: wire, secret: secret, status: true}, err
}

// nasAddress says who asks. RFC 2865 wants it, or a NAS-Identifier, in each request.
func nasAddress(p *codec.Packet, ip net.IP) error {
	if ip.To4() != nil {
		return rfc2865.NASIPAddress_Add(p, ip)
	}
	return rfc3162.NASIPv6Address_Add(p, ip)
}

func addrOf(a net.Addr) net.IP {
	switch a := a.(type) {
	case *net.UDPAddr:
		return a.IP
	case *net.TCPAddr:
		return a.IP
	}
	return net.IPv4zero
}

// answer is a packet that was proven to be the answer to a request.
type answer struct {
	*codec.Packet
	signed bool // it had a Message-Authenticator
}

// judge reads an answer to q. It takes none that somebody without the secret could have made; with needSigned
// also none without a Message-Authenticator.
func (q *request) judge(b []byte, needSigned bool) (answer, error) {
	if len(b) < headLength {
		return answer{}, errShort
	}
	length := int(binary.BigEndian.Uint16(b[2:]))
	if length < headLength || length > mostLength || length > len(b) {
		return answer{}, errShort
	}
	b = b[:length] // what comes behind is padding, and in no digest
	if b[1] != q.wire[1] {
		return answer{}, errStray
	}
	if sum := q.authenticator(b); subtle.ConstantTimeCompare(sum[:], b[authenticator:headLength]) != 1 {
		return answer{}, errForged
	}
	attributes, err := codec.ParseAttributes(b[headLength:])
	if err != nil {
		return answer{}, errMalformed
	}
	signed, err := q.signed(b)
	switch {
	case err != nil:
		return answer{}, err
	case !signed && needSigned && !q.status:
		return answer{}, errUnsigned
	}
	code := codec.Code(b[0])
	switch code {
	case codec.CodeAccessAccept, codec.CodeAccessReject, codec.CodeAccessChallenge:
		return answer{&codec.Packet{Code: code, Secret: q.secret, Attributes: attributes}, signed}, nil
	}
	return answer{}, errCode
}

// authenticator is what the Response Authenticator of the answer b must be: RFC 2865, 3.
func (q *request) authenticator(b []byte) (sum [md5.Size]byte) {
	h := md5.New()
	h.Write(b[:authenticator])
	h.Write(q.wire[authenticator:headLength])
	h.Write(b[headLength:])
	h.Write(q.secret)
	h.Sum(sum[:0])
	return sum
}

// signed says whether the answer b has a Message-Authenticator. It is an error if that is wrong, or there are
// two. The attributes of b are well formed.
func (q *request) signed(b []byte) (bool, error) {
	at := 0
	for i := headLength; i < len(b); i += int(b[i+1]) {
		if codec.Type(b[i]) != rfc2869.MessageAuthenticator_Type {
			continue
		}
		if at != 0 || b[i+1] != 2+md5.Size {
			return false, errSignature
		}
		at = i + 2
	}
	if at == 0 {
		return false, nil
	}
	mac := hmac.New(md5.New, q.secret)
	mac.Write(b[:authenticator])
	mac.Write(q.wire[authenticator:headLength])
	mac.Write(b[headLength:at])
	mac.Write(make([]byte, md5.Size))
	mac.Write(b[at+md5.Size:])
	if !hmac.Equal(mac.Sum(nil), b[at:at+md5.Size]) {
		return false, errSignature
	}
	return true, nil
}

// all are the values of the attributes of one type, in their order.
func (a answer) all(t codec.Type) (values []string) {
	for _, avp := range a.Attributes {
		if avp.Type == t {
			values = append(values, string(avp.Attribute))
		}
	}
	return values
}

// add puts an attribute into p. The library would leave out one that is too long without a word.
func add(p *codec.Packet, t codec.Type, value []byte) error {
	attribute, err := codec.NewBytes(value)
	if err != nil {
		return fmt.Errorf("attribute %d: %w", t, err)
	}
	p.Add(t, attribute)
	return nil
}
