package spnego

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/crypto/cryptobyte"
)

// keytabEntry is one entry of a keytab.
type keytabEntry struct {
	realm string
	name  []string
	kvno  uint32
	key   encryptionKey
}

var errKeytab = errors.New("it is no keytab of version 2, or it is damaged")

// parseKeytab reads a keytab as MIT and Heimdal write it:
// https://web.mit.edu/kerberos/krb5-devel/doc/formats/keytab_file_format.html. What is damaged gives an error
// without anything of the file in it.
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
		case size == 0: // an entry that is being written: what follows does not count yet
			return all, nil
		case size < 0: // a hole, where an entry was taken out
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
	k.realm, k.kvno = string(realm), uint32(short)
	k.key = encryptionKey{int32(int16(enctype)), slices.Clone(value)}
	var long uint32
	if entry.ReadUint32(&long) && long != 0 { // not every writer has it
		k.kvno = long
	}
	return k, ok
}

// serviceName is whom tickets must be for.
type serviceName struct {
	name string // HTTP
	host string // "": every host that the keytab has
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

// serviceKeys is the keys that can open tickets for a service: those of a keytab that count.
type serviceKeys []keytabEntry

// loadServiceKeys takes out of a keytab what is for the service. It fails if there is nothing.
func loadServiceKeys(path string, text []byte, s serviceName, w allowedWeakEnctypes) (serviceKeys, error) {
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return nil, err
	case info.Mode().Perm()&0o006 != 0:
		return nil, fmt.Errorf("%s can be read or written by everybody, who can then make tickets: chmod o-rw %s", path, path)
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
		return nil, fmt.Errorf("%s: no key for %s counts: %s", path, s, strings.Join(slices.Compact(reasons), "; "))
	}
	return nil, fmt.Errorf("%s has no key for %s; it has keys for %q", path, s, names)
}

// find gives the keys that a ticket may be sealed with. Of the version only eight bits are compared: older
// keytabs have no more.
func (r serviceKeys) find(realm string, name []string, s encryptedData) (keys []encryptionKey, err error) {
	var other []uint32
	for _, k := range r {
		if k.realm != realm || !slices.Equal(k.name, name) || k.key.enctype != s.enctype {
			continue
		}
		if s.kvno != 0 && uint8(k.kvno) != uint8(s.kvno) {
			other = append(other, k.kvno)
			continue
		}
		keys = append(keys, k.key)
	}
	switch {
	case len(keys) > 0:
		return keys, nil
	case len(other) > 0:
		return nil, rejectf("the ticket is sealed with version %d of the key, and the keytab has %d", s.kvno, other)
	}
	return nil, rejectf("the keytab has no key for %q in realm %q of %s", strings.Join(name, "/"), realm, enctypeName(s.enctype))
}
