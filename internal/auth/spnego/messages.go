package spnego

import (
	"slices"
	"time"

	encodingasn1 "encoding/asn1"

	"golang.org/x/crypto/cryptobyte"
	"golang.org/x/crypto/cryptobyte/asn1"
)

// errDER says that something is no DER, or not of the form that its place asks for.
var errDER = refused("the token is damaged, or is none")

const protocolVersion = 5 // of every message and ticket

// apReq is an AP-REQ (RFC 4120, 5.5.1) with its ticket (5.3).
type apReq struct {
	options       encodingasn1.BitString
	realm         string // of the service
	service       []string
	ticket        sealed
	authenticator sealed
}

// Bits of ap-options, and of the flags of a ticket.
const (
	optionUseSessionKey   = 1
	optionMutual          = 2
	flagInvalid           = 7
	flagTransitedApproved = 12
	flagAnonymous         = 16 // RFC 8062, 3
)

func parseAPReq(text []byte) (m apReq, err error) {
	outer := newDER(text)
	app := outer.in(application(14))
	outer.end()
	s := app.in(asn1.SEQUENCE)
	app.end()
	s.check(s.number(0) == protocolVersion)
	s.check(s.number(1) == 14)
	m.options = s.flags(2)
	ticket := s.in(field(3))
	m.parseTicket(ticket)
	ticket.end()
	m.authenticator = s.sealed(4)
	s.end()
	if !outer.good() {
		return apReq{}, errDER
	}
	return m, nil
}

func (m *apReq) parseTicket(d *der) {
	app := d.in(application(1))
	s := app.in(asn1.SEQUENCE)
	app.end()
	s.check(s.number(0) == protocolVersion)
	m.realm, m.service, m.ticket = s.text(1), s.name(2), s.sealed(3)
	s.end()
}

// sealed is field n: EncryptedData (RFC 4120, 5.2.9).
func (d *der) sealed(n uint8) (e sealed) {
	f := d.in(field(n))
	s := f.in(asn1.SEQUENCE)
	f.end()
	e.enctype = int32(s.number(0))
	if s.has(field(1)) {
		e.version = s.number(1)
	}
	e.cipher = s.bytes(2)
	s.end()
	return e
}

// name is field n: the parts of a PrincipalName (RFC 4120, 5.2.2). Its type means nothing when names are compared.
func (d *der) name(n uint8) (parts []string) {
	f := d.in(field(n))
	s := f.in(asn1.SEQUENCE)
	f.end()
	s.number(0)
	list := s.in(field(1))
	s.end()
	names := list.in(asn1.SEQUENCE)
	list.end()
	for !names.rest.Empty() {
		part := names.in(asn1.GeneralString)
		parts = append(parts, string(part.rest))
	}
	return parts
}

// key is field n: an EncryptionKey (RFC 4120, 5.2.9).
func (d *der) key(n uint8) (k key) {
	f := d.in(field(n))
	s := f.in(asn1.SEQUENCE)
	f.end()
	k.enctype, k.value = int32(s.number(0)), s.bytes(1)
	s.end()
	return k
}

// pairs is field n, a list of a number and bytes each, or nothing where it is left out.
func (d *der) pairs(n uint8) (all []pair) {
	if !d.has(field(n)) {
		return nil
	}
	return d.in(field(n)).list()
}

// list is all that there is.
func (d *der) list() (all []pair) {
	list := d.in(asn1.SEQUENCE)
	d.end()
	for !list.rest.Empty() {
		s := list.in(asn1.SEQUENCE)
		all = append(all, pair{s.number(0), s.bytes(1)})
		s.end()
	}
	return all
}

// pair is an element of AuthorizationData, or a HostAddress (RFC 4120, 5.2.6 and 5.2.5).
type pair struct {
	kind  int64
	value []byte
}

// grant is what the KDC says in a ticket: EncTicketPart (RFC 4120, 5.3).
type grant struct {
	flags        encodingasn1.BitString
	session      key
	realm        string
	name         []string
	transited    []byte
	login        time.Time // when the client showed who it is
	start, end   time.Time
	addresses    []pair
	restrictions []pair
}

// parseGrant takes bytes behind the message for padding, which some encryption types need.
func parseGrant(plain []byte) (g grant, err error) {
	outer := newDER(plain)
	app := outer.in(application(3))
	s := app.in(asn1.SEQUENCE)
	app.end()
	g.flags, g.session, g.realm, g.name = s.flags(0), s.key(1), s.text(2), s.name(3)
	g.transited = s.transited(4)
	g.login = s.time(5)
	g.start = g.login
	if s.has(field(6)) {
		g.start = s.time(6)
	}
	g.end = s.time(7)
	if s.has(field(8)) {
		s.time(8)
	}
	g.addresses = s.pairs(9)
	g.restrictions = s.pairs(10)
	s.end()
	if !outer.good() {
		return grant{}, refused("what is in the ticket is damaged")
	}
	return g, nil
}

// transited is field n: the realms between that of the client and ours.
func (d *der) transited(n uint8) []byte {
	f := d.in(field(n))
	s := f.in(asn1.SEQUENCE)
	f.end()
	s.number(0)
	realms := s.bytes(1)
	s.end()
	return realms
}

// authenticator is how the client shows that the ticket is its own (RFC 4120, 5.5.1).
type authenticator struct {
	realm        string
	name         []string
	sumType      int64 // 0: there is no checksum
	sum          []byte
	seconds      time.Time
	micros       int64
	subkey       *key
	sequence     uint32
	restrictions []pair
}

// made is the client's time.
func (a authenticator) made() time.Time {
	return a.seconds.Add(time.Duration(a.micros) * time.Microsecond)
}

func parseAuthenticator(plain []byte) (a authenticator, err error) {
	outer := newDER(plain)
	app := outer.in(application(2))
	s := app.in(asn1.SEQUENCE)
	app.end()
	s.check(s.number(0) == protocolVersion)
	a.realm, a.name = s.text(1), s.name(2)
	if s.has(field(3)) {
		f := s.in(field(3))
		sum := f.in(asn1.SEQUENCE)
		f.end()
		a.sumType, a.sum = sum.number(0), sum.bytes(1)
		sum.end()
	}
	a.micros, a.seconds = s.number(4), s.time(5)
	s.check(a.micros >= 0 && a.micros < 1e6)
	if s.has(field(6)) {
		k := s.key(6)
		a.subkey = &k
	}
	if s.has(field(7)) {
		a.sequence = uint32(s.number(7))
	}
	a.restrictions = s.pairs(8)
	s.end()
	if !outer.good() {
		return authenticator{}, refused("the authenticator is damaged")
	}
	return a, nil
}

// apRep makes an AP-REP (RFC 4120, 5.5.2), which repeats the client's time: only who could open the ticket knows
// it. No subkey of ours is in it, so the client's counts.
func apRep(lib sealer, session key, a authenticator, sequence uint32) ([]byte, error) {
	var part cryptobyte.Builder
	part.AddASN1(application(27), func(b *cryptobyte.Builder) {
		b.AddASN1(asn1.SEQUENCE, func(b *cryptobyte.Builder) {
			b.AddASN1(field(0), func(b *cryptobyte.Builder) { b.AddASN1GeneralizedTime(a.seconds) })
			b.AddASN1(field(1), func(b *cryptobyte.Builder) { b.AddASN1Int64(a.micros) })
			b.AddASN1(field(3), func(b *cryptobyte.Builder) { b.AddASN1Int64(int64(sequence)) })
		})
	})
	plain, err := part.Bytes()
	if err != nil {
		return nil, err
	}
	cipher, err := lib.seal(session, usageAnswer, plain)
	if err != nil {
		return nil, err
	}
	var m cryptobyte.Builder
	m.AddASN1(application(15), func(b *cryptobyte.Builder) {
		b.AddASN1(asn1.SEQUENCE, func(b *cryptobyte.Builder) {
			b.AddASN1(field(0), func(b *cryptobyte.Builder) { b.AddASN1Int64(protocolVersion) })
			b.AddASN1(field(1), func(b *cryptobyte.Builder) { b.AddASN1Int64(15) })
			b.AddASN1(field(2), func(b *cryptobyte.Builder) {
				b.AddASN1(asn1.SEQUENCE, func(b *cryptobyte.Builder) {
					b.AddASN1(field(0), func(b *cryptobyte.Builder) { b.AddASN1Int64(int64(session.enctype)) })
					b.AddASN1(field(2), func(b *cryptobyte.Builder) { b.AddASN1OctetString(cipher) })
				})
			})
		})
	})
	return m.Bytes()
}

// isAnonymous says whether a name is that of nobody in particular: RFC 8062, 3.
func isAnonymous(realm string, name []string) bool {
	return realm == "WELLKNOWN:ANONYMOUS" || slices.Equal(name, []string{"WELLKNOWN", "ANONYMOUS"})
}
