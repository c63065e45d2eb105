package spnego

import (
	"slices"
	"time"

	encodingasn1 "encoding/asn1"

	"golang.org/x/crypto/cryptobyte"
	"golang.org/x/crypto/cryptobyte/asn1"
)

// errDER reports input that is not valid DER or does not have the expected structure.
var errDER = rejectf("malformed Negotiate token")

const protocolVersion = 5 // pvno of all Kerberos messages and tickets

// apReq is a parsed AP-REQ (RFC 4120, section 5.5.1), including its Ticket (section 5.3).
type apReq struct {
	options       encodingasn1.BitString
	realm         string // the service's realm
	service       []string
	ticket        encryptedData
	authenticator encryptedData
}

// Bit numbers in APOptions and TicketFlags.
const (
	optionUseSessionKey        = 1
	optionMutual               = 2
	flagInvalid                = 7
	flagTransitedPolicyChecked = 12
	flagAnonymous              = 16 // RFC 8062, section 3
)

func parseAPReq(text []byte) (req apReq, err error) {
	outer := newDERReader(text)
	app := outer.element(applicationTag(14))
	outer.expectEnd()
	reader := app.element(asn1.SEQUENCE)
	app.expectEnd()
	reader.check(reader.integer(0) == protocolVersion)
	reader.check(reader.integer(1) == 14)
	req.options = reader.flags(2)
	ticket := reader.element(contextTag(3))
	req.parseTicket(ticket)
	ticket.expectEnd()
	req.authenticator = reader.encryptedData(4)
	reader.expectEnd()
	if !outer.ok() {
		return apReq{}, errDER
	}
	return req, nil
}

func (r *apReq) parseTicket(d *derReader) {
	app := d.element(applicationTag(1))
	reader := app.element(asn1.SEQUENCE)
	app.expectEnd()
	reader.check(reader.integer(0) == protocolVersion)
	r.realm = reader.kerberosString(1)
	r.service = reader.principalName(2)
	r.ticket = reader.encryptedData(3)
	reader.expectEnd()
}

// encryptedData reads field [n] as EncryptedData (RFC 4120, section 5.2.9).
func (d *derReader) encryptedData(n uint8) (e encryptedData) {
	reader := d.element(contextTag(n))
	r := reader.element(asn1.SEQUENCE)
	reader.expectEnd()
	e.enctype = int32(r.integer(0))
	if r.has(contextTag(1)) {
		e.kvno = r.integer(1)
	}
	e.cipher = r.octetString(2)
	r.expectEnd()
	return e
}

// principalName reads field [n] as a PrincipalName (RFC 4120, section 5.2.2) and returns its components. The name type
// is ignored, since it is irrelevant when names are compared.
func (d *derReader) principalName(n uint8) (parts []string) {
	reader := d.element(contextTag(n))
	r := reader.element(asn1.SEQUENCE)
	reader.expectEnd()
	r.integer(0)
	list := r.element(contextTag(1))
	r.expectEnd()
	names := list.element(asn1.SEQUENCE)
	list.expectEnd()
	for !names.rest.Empty() {
		part := names.element(asn1.GeneralString)
		parts = append(parts, string(part.rest))
	}
	return parts
}

// key reads field [n] as an EncryptionKey (RFC 4120, section 5.2.9).
func (d *derReader) key(n uint8) (k encryptionKey) {
	reader := d.element(contextTag(n))
	r := reader.element(asn1.SEQUENCE)
	reader.expectEnd()
	k.enctype = int32(r.integer(0))
	k.value = r.octetString(1)
	r.expectEnd()
	return k
}

// optionalTypedValues reads field [n] as AuthorizationData or HostAddresses, or returns nil if the field is absent.
func (d *derReader) optionalTypedValues(n uint8) (all []typedValue) {
	if !d.has(contextTag(n)) {
		return nil
	}
	return d.element(contextTag(n)).typedValues()
}

// typedValues reads the remaining input as a SEQUENCE OF type and value pairs.
func (d *derReader) typedValues() (all []typedValue) {
	list := d.element(asn1.SEQUENCE)
	d.expectEnd()
	for !list.rest.Empty() {
		reader := list.element(asn1.SEQUENCE)
		all = append(all, typedValue{reader.integer(0), reader.octetString(1)})
		reader.expectEnd()
	}
	return all
}

// typedValue is an element of AuthorizationData or a HostAddress (RFC 4120, sections 5.2.6 and 5.2.5).
type typedValue struct {
	kind  int64
	value []byte
}

// encTicketPart is the decrypted part of a Kerberos ticket (RFC 4120, section 5.3).
type encTicketPart struct {
	flags      encodingasn1.BitString
	sessionKey encryptionKey
	realm      string
	name       []string
	transited  []byte
	authTime   time.Time // time of the client's initial authentication
	start, end time.Time
	addresses  []typedValue
	authzData  []typedValue
}

// parseEncTicketPart parses a decrypted ticket. It ignores trailing bytes, because some encryption types add padding.
func parseEncTicketPart(plain []byte) (part encTicketPart, err error) {
	outer := newDERReader(plain)
	app := outer.element(applicationTag(3))
	reader := app.element(asn1.SEQUENCE)
	app.expectEnd()
	part.flags = reader.flags(0)
	part.sessionKey = reader.key(1)
	part.realm = reader.kerberosString(2)
	part.name = reader.principalName(3)
	part.transited = reader.transited(4)
	part.authTime = reader.time(5)
	part.start = part.authTime
	if reader.has(contextTag(6)) {
		part.start = reader.time(6)
	}

	part.end = reader.time(7)
	if reader.has(contextTag(8)) {
		reader.time(8)
	}

	part.addresses = reader.optionalTypedValues(9)
	part.authzData = reader.optionalTypedValues(10)
	reader.expectEnd()
	if !outer.ok() {
		return encTicketPart{}, rejectf("decrypted ticket is malformed")
	}
	return part, nil
}

// transited reads field [n] as a TransitedEncoding and returns the intermediate realms of a cross-realm ticket.
func (d *derReader) transited(n uint8) []byte {
	reader := d.element(contextTag(n))
	r := reader.element(asn1.SEQUENCE)
	reader.expectEnd()
	r.integer(0)
	realms := r.octetString(1)
	r.expectEnd()
	return realms
}

// authenticator is the part of an AP-REQ that proves that the client holds the ticket's session key (RFC 4120, section
// 5.5.1).
type authenticator struct {
	realm        string
	name         []string
	checksumType int64 // 0 if there is no checksum
	checksum     []byte
	seconds      time.Time
	micros       int64
	subkey       *encryptionKey
	sequence     uint32
	authzData    []typedValue
}

// clientTime returns the authenticator's timestamp, from its ctime and cusec fields.
func (a authenticator) clientTime() time.Time {
	return a.seconds.Add(time.Duration(a.micros) * time.Microsecond)
}

func parseAuthenticator(plain []byte) (a authenticator, err error) {
	outer := newDERReader(plain)
	app := outer.element(applicationTag(2))
	reader := app.element(asn1.SEQUENCE)
	app.expectEnd()
	reader.check(reader.integer(0) == protocolVersion)
	a.realm = reader.kerberosString(1)
	a.name = reader.principalName(2)

	if reader.has(contextTag(3)) {
		r := reader.element(contextTag(3))
		sum := r.element(asn1.SEQUENCE)
		r.expectEnd()
		a.checksumType = sum.integer(0)
		a.checksum = sum.octetString(1)
		sum.expectEnd()
	}

	a.micros = reader.integer(4)
	a.seconds = reader.time(5)
	reader.check(a.micros >= 0 && a.micros < 1e6)
	if reader.has(contextTag(6)) {
		k := reader.key(6)
		a.subkey = &k
	}

	if reader.has(contextTag(7)) {
		a.sequence = uint32(reader.integer(7))
	}

	a.authzData = reader.optionalTypedValues(8)
	reader.expectEnd()
	if !outer.ok() {
		return authenticator{}, rejectf("decrypted authenticator is malformed")
	}
	return a, nil
}

// marshalAPRep builds an AP-REP (RFC 4120, section 5.5.2). It echoes the client's timestamp, which proves that the
// server could decrypt the ticket. It has no acceptor subkey, so the client's subkey stays in effect.
func marshalAPRep(provider cryptoProvider, session encryptionKey, a authenticator, sequence uint32) ([]byte, error) {
	var part cryptobyte.Builder
	part.AddASN1(applicationTag(27), func(b *cryptobyte.Builder) {
		b.AddASN1(asn1.SEQUENCE, func(b *cryptobyte.Builder) {
			b.AddASN1(contextTag(0), func(b *cryptobyte.Builder) { b.AddASN1GeneralizedTime(a.seconds) })
			b.AddASN1(contextTag(1), func(b *cryptobyte.Builder) { b.AddASN1Int64(a.micros) })
			b.AddASN1(contextTag(3), func(b *cryptobyte.Builder) { b.AddASN1Int64(int64(sequence)) })
		})
	})

	plain, err := part.Bytes()
	if err != nil {
		return nil, err
	}

	cipher, err := provider.encrypt(session, usageAPRep, plain)
	if err != nil {
		return nil, err
	}

	var m cryptobyte.Builder
	m.AddASN1(applicationTag(15), func(b *cryptobyte.Builder) {
		b.AddASN1(asn1.SEQUENCE, func(b *cryptobyte.Builder) {
			b.AddASN1(contextTag(0), func(b *cryptobyte.Builder) { b.AddASN1Int64(protocolVersion) })
			b.AddASN1(contextTag(1), func(b *cryptobyte.Builder) { b.AddASN1Int64(15) })
			b.AddASN1(contextTag(2), func(b *cryptobyte.Builder) {
				b.AddASN1(asn1.SEQUENCE, func(b *cryptobyte.Builder) {
					b.AddASN1(contextTag(0), func(b *cryptobyte.Builder) { b.AddASN1Int64(int64(session.enctype)) })
					b.AddASN1(contextTag(2), func(b *cryptobyte.Builder) { b.AddASN1OctetString(cipher) })
				})
			})
		})
	})
	return m.Bytes()
}

// isAnonymous reports whether a principal is the anonymous principal or in the anonymous realm (RFC 8062, section 3).
func isAnonymous(realm string, name []string) bool {
	return realm == "WELLKNOWN:ANONYMOUS" || slices.Equal(name, []string{"WELLKNOWN", "ANONYMOUS"})
}
