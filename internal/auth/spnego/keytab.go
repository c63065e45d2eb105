package spnego

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/crypto/cryptobyte"
)

// keytabEntry is one key in a keytab, with its principal and key version number.
type keytabEntry struct {
	realm string
	name  []string
	kvno  uint32
	key   encryptionKey
}

var errKeytab = errors.New("not a valid version 2 keytab")

// parseKeytab parses a keytab in the format of MIT Kerberos and Heimdal:
// https://web.mit.edu/kerberos/krb5-devel/doc/formats/keytab_file_format.html. Errors never include file contents.
func parseKeytab(text []byte) (all []keytabEntry, err error) {
	file := cryptobyte.String(text)
	var first, format uint8
	if !file.ReadUint8(&first) || !file.ReadUint8(&format) || first != 5 || format != 2 {
		return nil, errKeytab
	}

	for !file.Empty() {
		var length uint32
		if !file.ReadUint32(&length) {
			return nil, errKeytab
		}

		size := int(int32(length))
		switch {
		case size == 0: // an entry is still being written; ignore the rest
			return all, nil
		case size < 0: // a hole left by a deleted entry
			file.Skip(min(-size, len(file)))
			continue
		}

		var entry []byte
		if !file.ReadBytes(&entry, size) {
			return nil, errKeytab
		}

		k, ok := parseKeytabEntry(entry)
		if !ok {
			return nil, errKeytab
		}
		all = append(all, k)
	}
	return all, nil
}

func parseKeytabEntry(entry cryptobyte.String) (k keytabEntry, ok bool) {
	var components, enctype uint16
	var nameType, stamp uint32
	var short uint8
	var realm, value cryptobyte.String
	if !entry.ReadUint16(&components) || !entry.ReadUint16LengthPrefixed(&realm) {
		return k, false
	}

	for range components {
		var part cryptobyte.String
		if !entry.ReadUint16LengthPrefixed(&part) {
			return k, false
		}
		k.name = append(k.name, string(part))
	}

	ok = entry.ReadUint32(&nameType) && entry.ReadUint32(&stamp) && entry.ReadUint8(&short) &&
		entry.ReadUint16(&enctype) && entry.ReadUint16LengthPrefixed(&value)
	k.realm = string(realm)
	k.kvno = uint32(short)
	k.key = encryptionKey{int32(int16(enctype)), slices.Clone(value)}

	var long uint32
	if entry.ReadUint32(&long) && long != 0 { // the 32-bit kvno is optional
		k.kvno = long
	}
	return k, ok
}

// serviceName is the service principal for which tickets are accepted.
type serviceName struct {
	name string // for example, HTTP
	host string // "" matches every host in the keytab
}

func (s serviceName) String() string {
	if s.host == "" {
		return s.name + "/any host"
	}
	return s.name + "/" + s.host
}

func (s serviceName) matches(name []string) bool {
	return len(name) == 2 && name[0] == s.name && (s.host == "" || name[1] == s.host)
}

// serviceKeys holds the keytab entries that match the service and have an allowed encryption type.
type serviceKeys []keytabEntry

// loadServiceKeys parses a keytab and returns the usable keys for the service. It fails if there are none.
func loadServiceKeys(path string, text []byte, s serviceName, w allowedWeakEnctypes) (serviceKeys, error) {
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return nil, err
	case info.Mode().Perm()&0o006 != 0:
		return nil, fmt.Errorf("%s is world-readable or world-writable, so any local user can forge tickets; run chmod o-rw %s", path, path)
	}

	all, err := parseKeytab(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}

	var keys serviceKeys
	var names, reasons []string
	for _, k := range all {
		name := strings.Join(k.name, "/") + "@" + k.realm
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
		if !s.matches(k.name) {
			continue
		}
		if err := w.checkKey(k.key); err != nil {
			reasons = append(reasons, err.Error())
			continue
		}
		keys = append(keys, k)
	}

	switch {
	case len(keys) > 0:
		return keys, nil
	case len(reasons) > 0:
		return nil, fmt.Errorf("%s: no usable key for %s: %s", path, s, strings.Join(slices.Compact(reasons), "; "))
	}
	return nil, fmt.Errorf("%s has no key for %s; it has keys for %q", path, s, names)
}

// find returns the keys that may decrypt a ticket. It compares only the low 8 bits of the kvno, because older keytabs
// store no more.
func (sk serviceKeys) find(realm string, name []string, data encryptedData) (keys []encryptionKey, err error) {
	var other []uint32
	for _, k := range sk {
		if k.realm != realm || !slices.Equal(k.name, name) || k.key.enctype != data.enctype {
			continue
		}
		if data.kvno != 0 && uint8(k.kvno) != uint8(data.kvno) {
			other = append(other, k.kvno)
			continue
		}
		keys = append(keys, k.key)
	}

	switch {
	case len(keys) > 0:
		return keys, nil
	case len(other) > 0:
		return nil, rejectf("ticket is encrypted with key version (kvno) %d, but the keytab has %d", data.kvno, other)
	}
	return nil, rejectf("keytab has no key for %q in realm %q with enctype %s", strings.Join(name, "/"), realm, enctypeName(data.enctype))
}
