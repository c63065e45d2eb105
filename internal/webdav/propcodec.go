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

// property is a dead property. Its value is self-contained XML that declares every namespace it uses.
type property struct {
	name  davxml.Name
	lang  string
	value string
}

// properties holds the dead properties of one resource, in the order in which they were first set.
type properties []property

func (p properties) find(name davxml.Name) *property {
	for i := range p {
		if p[i].name == name {
			return &p[i]
		}
	}
	return nil
}

// set returns a copy of p with a property added or replaced.
func (p properties) set(one property) properties {
	p = slices.Clone(p)
	if old := p.find(one.name); old != nil {
		*old = one
		return p
	}
	return append(p, one)
}

// without returns a copy of p without the named property.
func (p properties) without(name davxml.Name) properties {
	return slices.DeleteFunc(slices.Clone(p), func(o property) bool { return o.name == name })
}

// Storage format of dead properties: a version byte, an encoding byte, the number of properties, and then the
// namespace, name, language and value of each. Numbers are unsigned varints, and strings are prefixed with their
// length. With packedFlate, everything after the first two bytes is compressed.
const (
	recordVersion = 1

	packedPlain   = 0
	packedFlate   = 1
	packedSidecar = 2 // the properties are in a sidecar file

	minCompressBytes = 512
	maxUnpackedBytes = 1 << 20
	maxPackedBytes   = 64 << 10
)

// errCorruptProps is returned when stored properties are damaged or were written by a newer version.
var errCorruptProps = errors.New("stored properties are corrupt or have an unsupported version")

// errPropsTooLarge is returned when the properties of a resource exceed maxPackedBytes, or maxUnpackedBytes before
// compression.
var errPropsTooLarge = errors.New("resource properties are too large")

func (p properties) pack() ([]byte, error) {
	b := binary.AppendUvarint([]byte{recordVersion, packedPlain}, uint64(len(p)))
	for _, one := range p {
		for _, text := range []string{one.name.Space, one.name.Local, one.lang, one.value} {
			b = binary.AppendUvarint(b, uint64(len(text)))
			b = append(b, text...)
		}
		if len(b) > maxUnpackedBytes { // unpack would reject them
			return nil, errPropsTooLarge
		}
	}

	if len(b) > minCompressBytes {
		b = compress(b)
	}
	if len(b) > maxPackedBytes {
		return nil, errPropsTooLarge
	}
	return b, nil
}

// compress returns the compressed form of an encoded record, or b if that is not smaller.
func compress(b []byte) []byte {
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
		return nil, errCorruptProps
	}

	body := b[2:]
	if b[1] == packedFlate {
		var err error
		if body, err = io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(body)), maxUnpackedBytes+1)); err != nil ||
			len(body) > maxUnpackedBytes {
			return nil, errCorruptProps
		}
	}

	count, n := binary.Uvarint(body)
	if n <= 0 || count > uint64(len(body)) {
		return nil, errCorruptProps
	}

	body = body[n:]
	var p properties
	for range count {
		var one property
		for _, text := range []*string{&one.name.Space, &one.name.Local, &one.lang, &one.value} {
			size, n := binary.Uvarint(body)
			if n <= 0 || size > uint64(len(body)-n) {
				return nil, errCorruptProps
			}
			*text = string(body[n : n+int(size)])
			body = body[n+int(size):]
		}
		p = append(p, one)
	}

	if len(body) > 0 {
		return nil, errCorruptProps
	}
	return p, nil
}
