package spnego

import (
	"bytes"

	"golang.org/x/crypto/cryptobyte"
	"golang.org/x/crypto/cryptobyte/asn1"
)

// oid is what is in an OBJECT IDENTIFIER.
type oid string

// Mechanisms. Windows has a second identifier for the same Kerberos ([MS-SPNG], 1.9).
const (
	oidSPNEGO   oid = "\x2b\x06\x01\x05\x05\x02"                 // 1.3.6.1.5.5.2
	oidKerberos oid = "\x2a\x86\x48\x86\xf7\x12\x01\x02\x02"     // 1.2.840.113554.1.2.2
	oidWindows  oid = "\x2a\x86\x48\x82\xf7\x12\x01\x02\x02"     // 1.2.840.48018.1.2.2
	oidNTLM     oid = "\x2b\x06\x01\x04\x01\x82\x37\x02\x02\x0a" // 1.3.6.1.4.1.311.2.2.10
	oidNegoEx   oid = "\x2b\x06\x01\x04\x01\x82\x37\x02\x02\x1e" // 1.3.6.1.4.1.311.2.2.30
	oidIAKERB   oid = "\x2b\x06\x01\x05\x02\x05"                 // 1.3.6.1.5.2.5
	oidUserUser oid = "\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x03" // 1.2.840.113554.1.2.2.3
)

func (o oid) kerberos() bool { return o == oidKerberos || o == oidWindows }

func (o oid) String() string {
	switch o {
	case oidKerberos, oidWindows:
		return "Kerberos"
	case oidNTLM:
		return "NTLM"
	case oidNegoEx:
		return "NegoEx"
	case oidIAKERB:
		return "IAKERB"
	case oidUserUser:
		return "Kerberos from user to user"
	case oidSPNEGO:
		return "SPNEGO"
	}
	return "an unknown mechanism"
}

// unwrap takes apart the first token of any mechanism: RFC 2743, 3.1.
func unwrap(token []byte) (mech oid, inner []byte, err error) {
	outer := newDER(token)
	app := outer.in(application(0))
	outer.end()
	id := app.in(asn1.OBJECT_IDENTIFIER)
	if !outer.good() {
		return "", nil, errDER
	}
	return oid(id.rest), app.rest, nil
}

func wrap(mech oid, inner []byte) ([]byte, error) {
	var b cryptobyte.Builder
	b.AddASN1(application(0), func(b *cryptobyte.Builder) {
		b.AddASN1(asn1.OBJECT_IDENTIFIER, func(b *cryptobyte.Builder) { b.AddBytes([]byte(mech)) })
		b.AddBytes(inner)
	})
	return b.Bytes()
}

var ntlm = []byte("NTLMSSP\x00")

// offer is what a client's token comes to.
type offer struct {
	bare   bool   // Kerberos alone, without SPNEGO around it
	later  bool   // a NegTokenResp: the mechanism was agreed on before
	second bool   // the client likes another mechanism better
	mech   oid    // Kerberos, as the client calls it
	list   []byte // mechTypes, which MICs cover
	token  []byte // of mech; nil: it is still to come
	mic    []byte // nil: there is none
}

// parseOffer reads the token of an Authorization header. Whether the token in it is of Kerberos is for request to
// find out.
func parseOffer(text []byte) (offer, error) {
	switch {
	case bytes.HasPrefix(text, ntlm):
		return offer{}, errNTLM
	case len(text) > 0 && asn1.Tag(text[0]) == field(1):
		return parseResp(text)
	}
	mech, inner, err := unwrap(text)
	switch {
	case err != nil:
		return offer{}, err
	case mech == oidSPNEGO:
		return parseInit(inner)
	}
	return offer{bare: true, mech: mech, token: text}, nil
}

var errNTLM = refused("the token is of NTLM: the client has no ticket, perhaps since it asked for another name than the rule has")

// parseInit reads a NegTokenInit (RFC 4178, 4.2.1). Fields that a later version may have behind are passed over.
func parseInit(text []byte) (o offer, err error) {
	outer := newDER(text)
	choice := outer.in(field(0))
	outer.end()
	s := choice.in(asn1.SEQUENCE)
	choice.end()
	types := s.in(field(0))
	o.list = types.rest
	list := types.in(asn1.SEQUENCE)
	types.end()
	var mechs []oid
	for !list.rest.Empty() {
		id := list.in(asn1.OBJECT_IDENTIFIER)
		mechs = append(mechs, oid(id.rest))
	}
	if s.has(field(1)) {
		flags := s.in(field(1)) // they are to be ignored
		flags.in(asn1.BIT_STRING)
		flags.end()
	}
	o.token = s.optional(2)
	o.mic = s.optional(3)
	s.skip()
	if !outer.good() || len(mechs) == 0 {
		return offer{}, errDER
	}
	return o.choose(mechs)
}

// choose takes the Kerberos that the client likes best. A token that came along is of its first mechanism.
func (o offer) choose(mechs []oid) (offer, error) {
	for i, mech := range mechs {
		if !mech.kerberos() {
			continue
		}
		o.mech = mech
		if i > 0 {
			o.second, o.token, o.mic = true, nil, nil
		}
		if bytes.HasPrefix(o.token, ntlm) {
			return offer{}, errNTLM
		}
		return o, nil
	}
	if mechs[0] == oidNTLM {
		return offer{}, errNTLM
	}
	return offer{}, refused("the client does not offer Kerberos, but %s", mechs[0])
}

// skip passes over well-formed elements.
func (d *der) skip() {
	for !d.rest.Empty() {
		var element cryptobyte.String
		var tag asn1.Tag
		d.check(d.rest.ReadAnyASN1(&element, &tag))
	}
}

// parseResp reads the NegTokenResp (RFC 4178, 4.2.2) of a client that was told to use Kerberos.
func parseResp(text []byte) (o offer, err error) {
	outer := newDER(text)
	choice := outer.in(field(1))
	outer.end()
	s := choice.in(asn1.SEQUENCE)
	choice.end()
	if s.has(field(0)) {
		state := s.in(field(0))
		state.in(asn1.ENUM)
		state.end()
	}
	if s.has(field(1)) {
		mech := s.in(field(1))
		id := mech.in(asn1.OBJECT_IDENTIFIER)
		mech.end()
		s.check(oid(id.rest).kerberos())
	}
	o = offer{later: true, token: s.optional(2), mic: s.optional(3)}
	s.skip()
	switch {
	case !outer.good():
		return offer{}, errDER
	case bytes.HasPrefix(o.token, ntlm):
		return offer{}, errNTLM
	case o.token == nil:
		return offer{}, refused("the token answers a question that was not asked")
	}
	return o, nil
}

// negState of a NegTokenResp.
type negState uint8

const (
	acceptCompleted  negState = 0
	acceptIncomplete negState = 1
	requestMIC       negState = 3
)

// resp makes a NegTokenResp. What is nil, or no mechanism, is left out.
func resp(state negState, mech oid, token, mic []byte) ([]byte, error) {
	var b cryptobyte.Builder
	b.AddASN1(field(1), func(b *cryptobyte.Builder) {
		b.AddASN1(asn1.SEQUENCE, func(b *cryptobyte.Builder) {
			b.AddASN1(field(0), func(b *cryptobyte.Builder) { b.AddASN1Enum(int64(state)) })
			if mech != "" {
				b.AddASN1(field(1), func(b *cryptobyte.Builder) {
					b.AddASN1(asn1.OBJECT_IDENTIFIER, func(b *cryptobyte.Builder) { b.AddBytes([]byte(mech)) })
				})
			}
			if token != nil {
				b.AddASN1(field(2), func(b *cryptobyte.Builder) { b.AddASN1OctetString(token) })
			}
			if mic != nil {
				b.AddASN1(field(3), func(b *cryptobyte.Builder) { b.AddASN1OctetString(mic) })
			}
		})
	})
	return b.Bytes()
}
