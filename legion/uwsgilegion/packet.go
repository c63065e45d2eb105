package uwsgilegion

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

const uuidSize = 36

// noUUID is the UUID in the vote of a member that has no candidate.
var noUUID = strings.Repeat("\x00", uuidSize)

var errMalformed = errors.New("malformed packet")

// Vote identifies the member that should be lord. The zero value means that there is no candidate.
type Vote struct {
	Valor int    `json:"valor"`
	UUID  string `json:"uuid"`
}

// outranks reports whether v takes precedence over other. The greater UUID breaks a tie.
func (v Vote) outranks(other Vote) bool {
	return v.Valor > other.Valor || (v.Valor == other.Valor && v.UUID > other.UUID)
}

// Packet is one announcement. Its JSON form is part of [State].
type Packet struct {
	Legion    string `json:"legion"`
	Valor     int    `json:"valor"`
	Unix      int64  `json:"unix"`       // the sender's wall clock
	LordSince int64  `json:"lord_since"` // when the sender became lord, or 0; uWSGI sends it but does not read it
	Name      string `json:"name"`
	PID       int    `json:"pid"`
	UUID      string `json:"uuid"`
	Checksum  uint64 `json:"checksum"`
	Vote      Vote   `json:"vote"`
	Scroll    string `json:"scroll"`
	Dead      bool   `json:"dead"`

	// The remaining fields are extensions. uWSGI ignores keys that it does not know.

	// Sequence increases with each packet of a cohort node. It is 0 in the packets of uWSGI.
	Sequence uint64 `json:"sequence"`
	// ValorChange marks a death that only withdraws the sender's previous valor.
	ValorChange bool `json:"valor_change"`
}

func (p Packet) fromCohort() bool { return p.Sequence > 0 }

// marshal returns p as a uwsgi dictionary, with the keys in uWSGI's order.
func (p Packet) marshal() []byte {
	var out []byte
	add := func(key string, value any) {
		for _, s := range []string{key, fmt.Sprint(value)} {
			out = binary.LittleEndian.AppendUint16(out, uint16(len(s)))
			out = append(out, s...)
		}
	}

	add("legion", p.Legion)
	add("valor", p.Valor)
	add("unix", p.Unix)
	add("lord", p.LordSince)
	add("name", p.Name)
	add("pid", p.PID)
	add("uuid", p.UUID)
	add("checksum", p.Checksum)
	add("lord_valor", p.Vote.Valor)
	add("lord_uuid", resizeUUID(p.Vote.UUID))
	if p.Scroll != "" {
		add("scroll", p.Scroll)
	}

	if p.Dead {
		add("dead", 1)
	}
	if p.fromCohort() {
		add("cohort_seq", p.Sequence)
	}
	if p.ValorChange {
		add("cohort_valor_change", 1)
	}
	return out
}

func resizeUUID(uuid string) string { return string(resize(uuid, uuidSize, 0)) }

// parsePacket parses a uwsgi dictionary. Unlike uWSGI, it requires every key that uWSGI always sends and validates the
// values. Packets are not authenticated, so this is the only protection against a corrupted one.
func parsePacket(b []byte) (Packet, error) {
	fields := map[string]string{}
	for len(b) > 0 {
		key, rest, keyOK := cutString(b)
		value, rest, valueOK := cutString(rest)
		if !keyOK || !valueOK || key == "" {
			return Packet{}, errMalformed
		}
		fields[key] = value
		b = rest
	}

	valid := true
	number := func(key string, bits int) uint64 {
		n, err := strconv.ParseUint(fields[key], 10, bits)
		valid = valid && err == nil
		return n
	}

	p := Packet{
		Legion:    fields["legion"],
		Valor:     int(number("valor", 16)),
		Unix:      int64(number("unix", 40)),
		LordSince: int64(number("lord", 40)),
		Name:      fields["name"],
		PID:       int(number("pid", 31)),
		UUID:      fields["uuid"],
		Checksum:  number("checksum", 64),
		Vote:      Vote{Valor: int(number("lord_valor", 16)), UUID: fields["lord_uuid"]},
		Scroll:    fields["scroll"],
	}

	_, p.Dead = fields["dead"]
	_, p.ValorChange = fields["cohort_valor_change"]
	if _, ok := fields["cohort_seq"]; ok {
		p.Sequence = number("cohort_seq", 64)
	}

	if p.Vote.UUID == noUUID {
		p.Vote.UUID = ""
	} else if !isUUID(p.Vote.UUID) {
		valid = false
	}

	if !valid || p.Legion == "" || p.Name == "" || len(p.Name) > maxNameSize || !isUUID(p.UUID) {
		return Packet{}, errMalformed
	}
	return p, nil
}

// cutString removes a string with a 16-bit length prefix from the start of b.
func cutString(b []byte) (s string, rest []byte, ok bool) {
	if len(b) < 2 {
		return "", nil, false
	}
	end := 2 + int(binary.LittleEndian.Uint16(b))
	if len(b) < end {
		return "", nil, false
	}
	return string(b[2:end]), b[end:], true
}

func isUUID(s string) bool {
	return len(s) == uuidSize && strings.Trim(s, "0123456789abcdefABCDEF-") == ""
}

// memberChecksum returns one member's share of the checksum of a legion.
func memberChecksum(valor int, uuid string) uint64 {
	sum := uint64(valor)
	for _, b := range []byte(uuid) {
		sum += uint64(b)
	}
	return sum
}
