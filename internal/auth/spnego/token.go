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
	oidSPNEGO     oid = "\x2b\x06\x01\x05\x05\x02"                 // 1.3.6.1.5.5.2
	oidKerberos   oid = "\x2a\x86\x48\x86\xf7\x12\x01\x02\x02"     // 1.2.840.113554.1.2.2
	oidMSKerberos oid = "\x2a\x86\x48\x82\xf7\x12\x01\x02\x02"     // 1.2.840.48018.1.2.2
	oidNTLM       oid = "\x2b\x06\x01\x04\x01\x82\x37\x02\x02\x0a" // 1.3.6.1.4.1.311.2.2.10
	oidNegoEx     oid = "\x2b\x06\x01\x04\x01\x82\x37\x02\x02\x1e" // 1.3.6.1.4.1.311.2.2.30
	oidIAKERB     oid = "\x2b\x06\x01\x05\x02\x05"                 // 1.3.6.1.5.2.5
	oidUserUser   oid = "\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x03" // 1.2.840.113554.1.2.2.3
)

func (o oid) isKerberos() bool { return o == oidKerberos || o == oidMSKerberos }

func (o oid) String() string {
	switch o {
	case oidKerberos, oidMSKerberos:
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

// unwrapGSSToken takes apart the first token of any mechanism: RFC 2743, 3.1.
func unwrapGSSToken(token []byte) (mech oid, inner []byte, err error) {
	outer := newDERReader(token)
	app := outer.element(applicationTag(0))
	outer.expectEnd()
	id := app.element(asn1.OBJECT_IDENTIFIER)
	if !outer.ok() {
		return "", nil, errDER
	}
	return oid(id.rest), app.rest, nil
}

func wrapGSSToken(mech oid, inner []byte) ([]byte, error) {
	var b cryptobyte.Builder
	b.AddASN1(applicationTag(0), func(b *cryptobyte.Builder) {
		b.AddASN1(asn1.OBJECT_IDENTIFIER, func(b *cryptobyte.Builder) { b.AddBytes([]byte(mech)) })
		b.AddBytes(inner)
	})
	return b.Bytes()
}

var ntlmSignature = []byte("NTLMSSP\x00")

// clientToken is what a client's token comes to.
type clientToken struct {
	rawKerberos  bool   // Kerberos alone, without SPNEGO around it
	continuation bool   // a NegTokenResp: the mechanism was agreed on before
	notPreferred bool   // the client likes another mechanism better
	mech         oid    // Kerberos, as the client calls it
	mechList     []byte // mechTypes, which MICs cover
	token        []byte // of mech; nil: it is still to come
	mic          []byte // nil: there is none
}

// parseClientToken reads the token of an Authorization header. Whether the token in it is of Kerberos is for request to
// find out.
func parseClientToken(text []byte) (clientToken, error) {
	switch {
	case bytes.HasPrefix(text, ntlmSignature):
		return clientToken{}, errNTLM
	case len(text) > 0 && asn1.Tag(text[0]) == contextTag(1):
		return parseNegTokenResp(text)
	}
	mech, inner, err := unwrapGSSToken(text)
	switch {
	case err != nil:
		return clientToken{}, err
	case mech == oidSPNEGO:
		return parseNegTokenInit(inner)
	}
	return clientToken{rawKerberos: true, mech: mech, token: text}, nil
}

var errNTLM = rejectf("the token is of NTLM: the client has no ticket, perhaps since it asked for another name than the rule has")

// parseNegTokenInit reads a NegTokenInit (RFC 4178, 4.2.1). Fields that a later version may have behind are passed over.
func parseNegTokenInit(text []byte) (o clientToken, err error) {
	outer := newDERReader(text)
	choice := outer.element(contextTag(0))
	outer.expectEnd()
	s := choice.element(asn1.SEQUENCE)
	choice.expectEnd()
	types := s.element(contextTag(0))
	o.mechList = types.rest
	list := types.element(asn1.SEQUENCE)
	types.expectEnd()
	var mechs []oid
	for !list.rest.Empty() {
		id := list.element(asn1.OBJECT_IDENTIFIER)
		mechs = append(mechs, oid(id.rest))
	}
	if s.has(contextTag(1)) {
		flags := s.element(contextTag(1)) // they are to be ignored
		flags.element(asn1.BIT_STRING)
		flags.expectEnd()
	}
	o.token = s.optionalOctetString(2)
	o.mic = s.optionalOctetString(3)
	s.skipRest()
	if !outer.ok() || len(mechs) == 0 {
		return clientToken{}, errDER
	}
	return o.selectMechanism(mechs)
}

// selectMechanism takes the Kerberos that the client likes best. A token that came along is of its first mechanism.
func (o clientToken) selectMechanism(mechs []oid) (clientToken, error) {
	for i, mech := range mechs {
		if !mech.isKerberos() {
			continue
		}
		o.mech = mech
		if i > 0 {
			o.notPreferred, o.token, o.mic = true, nil, nil
		}
		if bytes.HasPrefix(o.token, ntlmSignature) {
			return clientToken{}, errNTLM
		}
		return o, nil
	}
	if mechs[0] == oidNTLM {
		return clientToken{}, errNTLM
	}
	return clientToken{}, rejectf("the client does not offer Kerberos, but %s", mechs[0])
}

// skipRest passes over well-formed elements.
func (d *derReader) skipRest() {
	for !d.rest.Empty() {
		var element cryptobyte.String
		var tag asn1.Tag
		d.check(d.rest.ReadAnyASN1(&element, &tag))
	}
}

// parseNegTokenResp reads the NegTokenResp (RFC 4178, 4.2.2) of a client that was told to use Kerberos.
func parseNegTokenResp(text []byte) (o clientToken, err error) {
	outer := newDERReader(text)
	choice := outer.element(contextTag(1))
	outer.expectEnd()
	s := choice.element(asn1.SEQUENCE)
	choice.expectEnd()
	if s.has(contextTag(0)) {
		state := s.element(contextTag(0))
		state.element(asn1.ENUM)
		state.expectEnd()
	}
	if s.has(contextTag(1)) {
		mech := s.element(contextTag(1))
		id := mech.element(asn1.OBJECT_IDENTIFIER)
		mech.expectEnd()
		s.check(oid(id.rest).isKerberos())
	}
	o = clientToken{continuation: true, token: s.optionalOctetString(2), mic: s.optionalOctetString(3)}
	s.skipRest()
	switch {
	case !outer.ok():
		return clientToken{}, errDER
	case bytes.HasPrefix(o.token, ntlmSignature):
		return clientToken{}, errNTLM
	case o.token == nil:
		return clientToken{}, rejectf("the token answers a question that was not asked")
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

// marshalNegTokenResp makes a NegTokenResp. What is nil, or no mechanism, is left out.
func marshalNegTokenResp(state negState, mech oid, token, mic []byte) ([]byte, error) {
	var b cryptobyte.Builder
	b.AddASN1(contextTag(1), func(b *cryptobyte.Builder) {
		b.AddASN1(asn1.SEQUENCE, func(b *cryptobyte.Builder) {
			b.AddASN1(contextTag(0), func(b *cryptobyte.Builder) { b.AddASN1Enum(int64(state)) })
			if mech != "" {
				b.AddASN1(contextTag(1), func(b *cryptobyte.Builder) {
					b.AddASN1(asn1.OBJECT_IDENTIFIER, func(b *cryptobyte.Builder) { b.AddBytes([]byte(mech)) })
				})
			}
			if token != nil {
				b.AddASN1(contextTag(2), func(b *cryptobyte.Builder) { b.AddASN1OctetString(token) })
			}
			if mic != nil {
				b.AddASN1(contextTag(3), func(b *cryptobyte.Builder) { b.AddASN1OctetString(mic) })
			}
		})
	})
	return b.Bytes()
}
