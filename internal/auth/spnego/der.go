package spnego

import (
	encodingasn1 "encoding/asn1"
	"time"

	"golang.org/x/crypto/cryptobyte"
	"golang.org/x/crypto/cryptobyte/asn1"
)

// derReader reads the elements of DER (X.690) one after the other. After the first mistake all that it gives is empty,
// and that of everything read out of it; good says at the end whether there was one.
type derReader struct {
	rest   cryptobyte.String
	failed *bool
}

func newDERReader(text []byte) *derReader { return &derReader{text, new(bool)} }

// ok says whether nothing was wrong so far.
func (d *derReader) ok() bool { return !*d.failed }

// check takes note of a mistake.
func (d *derReader) check(ok bool) {
	if !ok {
		*d.failed, d.rest = true, nil
	}
}

// element is what is in the next element, which has that tag.
func (d *derReader) element(tag asn1.Tag) *derReader {
	inner := &derReader{failed: d.failed}
	d.check(d.rest.ReadASN1(&inner.rest, tag))
	if *d.failed {
		inner.rest = nil
	}
	return inner
}

// has says whether an element with that tag is next.
func (d *derReader) has(tag asn1.Tag) bool { return d.rest.PeekASN1Tag(tag) }

// expectEnd says that there must be nothing more.
func (d *derReader) expectEnd() { d.check(d.rest.Empty()) }

// contextTag n of a SEQUENCE, and application n.
func contextTag(n uint8) asn1.Tag     { return asn1.Tag(n).ContextSpecific().Constructed() }
func applicationTag(n uint8) asn1.Tag { return asn1.Tag(0x40 | n).Constructed() }

// integer is field n: an INTEGER. RFC 4120, 5.2.4 has them all in 32 bits; some write a UInt32 as if it had a sign.
func (d *derReader) integer(n uint8) (value int64) {
	f := d.element(contextTag(n))
	f.check(f.rest.ReadASN1Integer(&value) && value >= -1<<31 && value < 1<<32)
	f.expectEnd()
	return value
}

// octetString is field n: an OCTET STRING.
func (d *derReader) octetString(n uint8) []byte {
	f := d.element(contextTag(n))
	value := f.element(asn1.OCTET_STRING)
	f.expectEnd()
	return value.rest
}

// optionalOctetString is field n, an OCTET STRING, or nil where it is left out.
func (d *derReader) optionalOctetString(n uint8) []byte {
	if !d.has(contextTag(n)) {
		return nil
	}
	return d.octetString(n)
}

// kerberosString is field n: a KerberosString (RFC 4120, 5.2.1).
func (d *derReader) kerberosString(n uint8) string {
	f := d.element(contextTag(n))
	value := f.element(asn1.GeneralString)
	f.expectEnd()
	return string(value.rest)
}

// time is field n: a KerberosTime, without fractions and in UTC (RFC 4120, 5.2.3).
func (d *derReader) time(n uint8) (value time.Time) {
	f := d.element(contextTag(n))
	f.check(len(f.rest) == len("..YYYYMMDDHHMMSSZ") && f.rest.ReadASN1GeneralizedTime(&value) && !value.IsZero())
	f.expectEnd()
	return value
}

// flags is field n: KerberosFlags, which have 32 bits or more (RFC 4120, 5.2.8).
func (d *derReader) flags(n uint8) (value encodingasn1.BitString) {
	f := d.element(contextTag(n))
	f.check(f.rest.ReadASN1BitString(&value) && value.BitLength >= 32)
	f.expectEnd()
	return value
}
