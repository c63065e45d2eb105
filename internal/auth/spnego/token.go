package spnego

import (
	"bytes"

	"golang.org/x/crypto/cryptobyte"
	"golang.org/x/crypto/cryptobyte/asn1"
)

// oid holds the DER contents of an OBJECT IDENTIFIER.
type oid string

// GSS-API mechanism OIDs. Windows uses a second OID for Kerberos (MS-SPNG, section 1.9).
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
		return "user-to-user Kerberos"
	case oidSPNEGO:
		return "SPNEGO"
	}
	return "an unknown mechanism"
}

// unwrapGSSToken splits an initial context token into its mechanism OID and inner token (RFC 2743, section 3.1).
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

// clientToken is a parsed Negotiate token: a SPNEGO NegTokenInit or NegTokenResp, or a raw Kerberos token.
type clientToken struct {
	rawKerberos  bool   // the token has no SPNEGO wrapper
	continuation bool   // a NegTokenResp: the mechanism was selected in an earlier round trip
	notPreferred bool   // Kerberos is not the client's first choice
	mech         oid    // the Kerberos OID that the client used
	mechList     []byte // encoded mechTypes, the input of the mechListMIC
	token        []byte // mechanism token; nil if the client has not sent one yet
	mic          []byte // mechListMIC; nil if absent
}

// parseClientToken parses the token from an Authorization header. It does not check that the inner token is a Kerberos
// token; clientToken.apReq does.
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

var errNTLM = rejectf("received an NTLM token: the client has no ticket, possibly because it used a different host name than the rule")

// parseNegTokenInit parses a NegTokenInit (RFC 4178, section 4.2.1). It skips unknown trailing fields for forward
// compatibility.
func parseNegTokenInit(text []byte) (token clientToken, err error) {
	outer := newDERReader(text)
	choice := outer.element(contextTag(0))
	outer.expectEnd()
	reader := choice.element(asn1.SEQUENCE)
	choice.expectEnd()
	types := reader.element(contextTag(0))
	token.mechList = types.rest
	list := types.element(asn1.SEQUENCE)
	types.expectEnd()
	var mechs []oid
	for !list.rest.Empty() {
		id := list.element(asn1.OBJECT_IDENTIFIER)
		mechs = append(mechs, oid(id.rest))
	}

	if reader.has(contextTag(1)) {
		flags := reader.element(contextTag(1)) // reqFlags, which the acceptor must ignore
		flags.element(asn1.BIT_STRING)
		flags.expectEnd()
	}

	token.token = reader.optionalOctetString(2)
	token.mic = reader.optionalOctetString(3)
	reader.skipRest()
	if !outer.ok() || len(mechs) == 0 {
		return clientToken{}, errDER
	}
	return token.selectMechanism(mechs)
}

// selectMechanism selects the first Kerberos OID in the client's list. If that is not the first entry, the optimistic
// token belongs to another mechanism and is dropped.
func (t clientToken) selectMechanism(mechs []oid) (clientToken, error) {
	for i, mech := range mechs {
		if !mech.isKerberos() {
			continue
		}

		t.mech = mech
		if i > 0 {
			t.notPreferred = true
			t.token = nil
			t.mic = nil
		}

		if bytes.HasPrefix(t.token, ntlmSignature) {
			return clientToken{}, errNTLM
		}
		return t, nil
	}

	if mechs[0] == oidNTLM {
		return clientToken{}, errNTLM
	}
	return clientToken{}, rejectf("client offers %s but not Kerberos", mechs[0])
}

// skipRest consumes the remaining elements, which must be well formed.
func (d *derReader) skipRest() {
	for !d.rest.Empty() {
		var element cryptobyte.String
		var tag asn1.Tag
		d.check(d.rest.ReadAnyASN1(&element, &tag))
	}
}

// parseNegTokenResp parses the NegTokenResp (RFC 4178, section 4.2.2) from a client that was asked to use Kerberos.
func parseNegTokenResp(text []byte) (token clientToken, err error) {
	outer := newDERReader(text)
	choice := outer.element(contextTag(1))
	outer.expectEnd()
	reader := choice.element(asn1.SEQUENCE)
	choice.expectEnd()
	if reader.has(contextTag(0)) {
		state := reader.element(contextTag(0))
		state.element(asn1.ENUM)
		state.expectEnd()
	}

	if reader.has(contextTag(1)) {
		mech := reader.element(contextTag(1))
		id := mech.element(asn1.OBJECT_IDENTIFIER)
		mech.expectEnd()
		reader.check(oid(id.rest).isKerberos())
	}

	token = clientToken{continuation: true, token: reader.optionalOctetString(2), mic: reader.optionalOctetString(3)}
	reader.skipRest()
	switch {
	case !outer.ok():
		return clientToken{}, errDER
	case bytes.HasPrefix(token.token, ntlmSignature):
		return clientToken{}, errNTLM
	case token.token == nil:
		return clientToken{}, rejectf("unexpected NegTokenResp without a mechanism token")
	}
	return token, nil
}

// negState is the negotiation state in a NegTokenResp (RFC 4178, section 4.2.2).
type negState uint8

const (
	acceptCompleted  negState = 0
	acceptIncomplete negState = 1
	requestMIC       negState = 3
)

// marshalNegTokenResp encodes a NegTokenResp. It omits an empty mech and a nil token or mic.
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
