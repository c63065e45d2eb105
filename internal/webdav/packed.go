package webdav

import (
	"bytes"
	"compress/flate"
	"encoding/binary"
	"errors"
	"io"
	"slices"

	"github.com/cohortd/cohort/internal/webdav/davxml"
)

// property is a dead property: its name, language, and the XML in it, which means the same wherever it is put.
type property struct {
	name  davxml.Name
	lang  string
	value string
}

// properties are the dead properties of one resource, in the order in which they were first set.
type properties []property

func (p properties) find(name davxml.Name) *property {
	for i := range p {
		if p[i].name == name {
			return &p[i]
		}
	}
	return nil
}

// set gives a copy with the property added, or in place of one with its name.
func (p properties) set(one property) properties {
	p = slices.Clone(p)
	if old := p.find(one.name); old != nil {
		*old = one
		return p
	}
	return append(p, one)
}

// without gives a copy that lacks the property.
func (p properties) without(name davxml.Name) properties {
	return slices.DeleteFunc(slices.Clone(p), func(o property) bool { return o.name == name })
}

// The packed form of properties: a version byte; one that says whether flate is around the rest; then how many
// there are, and for each its namespace, name, language and value. A number is an unsigned varint, a text its
// length and its bytes.
const (
	recordVersion = 1

	packedPlain   = 0
	packedFlate   = 1
	packedSidecar = 2 // the rest is in the sidecar

	worthFlate   = 512
	mostUnpacked = 1 << 20
	mostPacked   = 64 << 10
)

// errPacked says that properties cannot be read: they were damaged, or written by a later version.
var errPacked = errors.New("the properties of the resource cannot be read")

// errTooLarge says that the properties of a resource have more than mostPacked bytes, or mostUnpacked before they are packed.
var errTooLarge = errors.New("the properties of the resource are too large")

func (p properties) pack() ([]byte, error) {
	b := binary.AppendUvarint([]byte{recordVersion, packedPlain}, uint64(len(p)))
	for _, one := range p {
		for _, text := range []string{one.name.Space, one.name.Local, one.lang, one.value} {
			b = binary.AppendUvarint(b, uint64(len(text)))
			b = append(b, text...)
		}
		if len(b) > mostUnpacked { // unpack would refuse them
			return nil, errTooLarge
		}
	}
	if len(b) > worthFlate {
		b = deflated(b)
	}
	if len(b) > mostPacked {
		return nil, errTooLarge
	}
	return b, nil
}

// deflated is b in fewer bytes, or b.
func deflated(b []byte) []byte {
	out := bytes.NewBuffer([]byte{recordVersion, packedFlate})
	w, err := flate.NewWriter(out, flate.BestSpeed)
	if err != nil {
		return b
	}
	_, err = w.Write(b[2:])
	if errors.Join(err, w.Close()) != nil || out.Len() >= len(b) {
		return b
	}
	return out.Bytes()
}

func unpack(b []byte) (properties, error) {
	if len(b) < 2 || b[0] != recordVersion || b[1] > packedFlate {
		return nil, errPacked
	}
	body := b[2:]
	if b[1] == packedFlate {
		var err error
		if body, err = io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(body)), mostUnpacked+1)); err != nil || len(body) > mostUnpacked {
			return nil, errPacked
		}
	}
	count, n := binary.Uvarint(body)
	if n <= 0 || count > uint64(len(body)) {
		return nil, errPacked
	}
	body = body[n:]
	var p properties
	for range count {
		var one property
		for _, text := range []*string{&one.name.Space, &one.name.Local, &one.lang, &one.value} {
			size, n := binary.Uvarint(body)
			if n <= 0 || size > uint64(len(body)-n) {
				return nil, errPacked
			}
			*text = string(body[n : n+int(size)])
			body = body[n+int(size):]
		}
		p = append(p, one)
	}
	if len(body) > 0 {
		return nil, errPacked
	}
	return p, nil
}
