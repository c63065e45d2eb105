package spnego

import (
	encodingasn1 "encoding/asn1"
	"time"

	"golang.org/x/crypto/cryptobyte"
	"golang.org/x/crypto/cryptobyte/asn1"
)

// derReader reads consecutive DER elements (X.690). Errors are sticky and shared with nested readers: after the first
// one, reads return empty values, so callers need to check ok only once at the end.
type derReader struct {
	rest   cryptobyte.String
	failed *bool
}

func newDERReader(text []byte) *derReader { return &derReader{text, new(bool)} }

// ok reports whether no parse error has occurred.
func (d *derReader) ok() bool { return !*d.failed }

// check records a parse error if ok is false.
func (d *derReader) check(ok bool) {
	if !ok {
		*d.failed = true
		d.rest = nil
	}
}

// element consumes the next element, which must have the given tag, and returns a reader for its contents.
func (d *derReader) element(tag asn1.Tag) *derReader {
	inner := &derReader{failed: d.failed}
	d.check(d.rest.ReadASN1(&inner.rest, tag))
	if *d.failed {
		inner.rest = nil
	}
	return inner
}

// has reports whether the next element has the given tag.
func (d *derReader) has(tag asn1.Tag) bool { return d.rest.PeekASN1Tag(tag) }

// expectEnd records a parse error if unread data remains.
func (d *derReader) expectEnd() { d.check(d.rest.Empty()) }

// contextTag and applicationTag return the constructed ASN.1 tags [n] and [APPLICATION n].
func contextTag(n uint8) asn1.Tag     { return asn1.Tag(n).ContextSpecific().Constructed() }
func applicationTag(n uint8) asn1.Tag { return asn1.Tag(0x40 | n).Constructed() }

// integer reads field [n] as a 32-bit INTEGER (RFC 4120, section 5.2.4). It accepts both the signed and the unsigned
// range, because some implementations encode a UInt32 as signed.
func (d *derReader) integer(n uint8) (value int64) {
	reader := d.element(contextTag(n))
	reader.check(reader.rest.ReadASN1Integer(&value) && value >= -1<<31 && value < 1<<32)
	reader.expectEnd()
	return value
}

// octetString reads field [n] as an OCTET STRING.
func (d *derReader) octetString(n uint8) []byte {
	reader := d.element(contextTag(n))
	value := reader.element(asn1.OCTET_STRING)
	reader.expectEnd()
	return value.rest
}

// optionalOctetString reads field [n] as an OCTET STRING, or returns nil if the field is absent.
func (d *derReader) optionalOctetString(n uint8) []byte {
	if !d.has(contextTag(n)) {
		return nil
	}
	return d.octetString(n)
}

// kerberosString reads field [n] as a KerberosString (RFC 4120, section 5.2.1).
func (d *derReader) kerberosString(n uint8) string {
	reader := d.element(contextTag(n))
	value := reader.element(asn1.GeneralString)
	reader.expectEnd()
	return string(value.rest)
}

// time reads field [n] as a KerberosTime, which is in UTC and has no fractional seconds (RFC 4120, section 5.2.3).
func (d *derReader) time(n uint8) (value time.Time) {
	reader := d.element(contextTag(n))
	reader.check(len(reader.rest) == len("..YYYYMMDDHHMMSSZ") && reader.rest.ReadASN1GeneralizedTime(&value) && !value.IsZero())
	reader.expectEnd()
	return value
}

// flags reads field [n] as KerberosFlags, a bit string of at least 32 bits (RFC 4120, section 5.2.8).
func (d *derReader) flags(n uint8) (value encodingasn1.BitString) {
	reader := d.element(contextTag(n))
	reader.check(reader.rest.ReadASN1BitString(&value) && value.BitLength >= 32)
	reader.expectEnd()
	return value
}
