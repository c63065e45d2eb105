package spnego

import (
	encodingasn1 "encoding/asn1"
	"time"

	"golang.org/x/crypto/cryptobyte"
	"golang.org/x/crypto/cryptobyte/asn1"
)

// der reads the elements of DER (X.690) one after the other. After the first mistake all that it gives is empty,
// and that of everything read out of it; good says at the end whether there was one.
type der struct {
	rest cryptobyte.String
	bad  *bool
}

func newDER(text []byte) *der { return &der{text, new(bool)} }

// good says whether nothing was wrong so far.
func (d *der) good() bool { return !*d.bad }

// check takes note of a mistake.
func (d *der) check(ok bool) {
	if !ok {
		*d.bad, d.rest = true, nil
	}
}

// in is what is in the next element, which has that tag.
func (d *der) in(tag asn1.Tag) *der {
	inner := &der{bad: d.bad}
	d.check(d.rest.ReadASN1(&inner.rest, tag))
	if *d.bad {
		inner.rest = nil
	}
	return inner
}

// has says whether an element with that tag is next.
func (d *der) has(tag asn1.Tag) bool { return d.rest.PeekASN1Tag(tag) }

// end says that there must be nothing more.
func (d *der) end() { d.check(d.rest.Empty()) }

// field n of a SEQUENCE, and application n.
func field(n uint8) asn1.Tag       { return asn1.Tag(n).ContextSpecific().Constructed() }
func application(n uint8) asn1.Tag { return asn1.Tag(0x40 | n).Constructed() }

// number is field n: an INTEGER. RFC 4120, 5.2.4 has them all in 32 bits; some write a UInt32 as if it had a sign.
func (d *der) number(n uint8) (value int64) {
	f := d.in(field(n))
	f.check(f.rest.ReadASN1Integer(&value) && value >= -1<<31 && value < 1<<32)
	f.end()
	return value
}

// bytes is field n: an OCTET STRING.
func (d *der) bytes(n uint8) []byte {
	f := d.in(field(n))
	value := f.in(asn1.OCTET_STRING)
	f.end()
	return value.rest
}

// optional is field n, an OCTET STRING, or nil where it is left out.
func (d *der) optional(n uint8) []byte {
	if !d.has(field(n)) {
		return nil
	}
	return d.bytes(n)
}

// text is field n: a KerberosString (RFC 4120, 5.2.1).
func (d *der) text(n uint8) string {
	f := d.in(field(n))
	value := f.in(asn1.GeneralString)
	f.end()
	return string(value.rest)
}

// time is field n: a KerberosTime, without fractions and in UTC (RFC 4120, 5.2.3).
func (d *der) time(n uint8) (value time.Time) {
	f := d.in(field(n))
	f.check(len(f.rest) == len("..YYYYMMDDHHMMSSZ") && f.rest.ReadASN1GeneralizedTime(&value) && !value.IsZero())
	f.end()
	return value
}

// flags is field n: KerberosFlags, which have 32 bits or more (RFC 4120, 5.2.8).
func (d *der) flags(n uint8) (value encodingasn1.BitString) {
	f := d.in(field(n))
	f.check(f.rest.ReadASN1BitString(&value) && value.BitLength >= 32)
	f.end()
	return value
}
