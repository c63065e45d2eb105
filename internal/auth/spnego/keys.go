package spnego

import (
	"fmt"
	"slices"
)

// key is a secret of an encryption type.
type key struct {
	enctype int32
	value   []byte
}

// enctype is what there is to know of an encryption type before a key of it is used.
type enctype struct {
	name    string
	weak    string // what weak= calls it; "": it is a good one
	length  int    // of keys, in bytes
	padding int    // what sealing adds at least, in bytes: confounder and checksum
}

// enctypes are those that count at all: RFC 3962, RFC 8009, RFC 4757, RFC 3961. DES alone is none of them.
var enctypes = map[int32]enctype{
	16: {"des3-cbc-sha1", "des3", 24, 8 + 20},
	17: {"aes128-cts-hmac-sha1-96", "", 16, 16 + 12},
	18: {"aes256-cts-hmac-sha1-96", "", 32, 16 + 12},
	19: {"aes128-cts-hmac-sha256-128", "", 16, 16 + 16},
	20: {"aes256-cts-hmac-sha384-192", "", 32, 16 + 24},
	23: {"rc4-hmac", "rc4", 16, 8 + 16},
}

func enctypeName(id int32) string {
	if e, ok := enctypes[id]; ok {
		return e.name
	}
	return fmt.Sprintf("encryption type %d", id)
}

// weakness is which weak encryption types count all the same.
type weakness []string

// refuses says why a key of the type does not count.
func (w weakness) refuses(id int32) error {
	e, ok := enctypes[id]
	switch {
	case !ok:
		return refused("%s is not known here", enctypeName(id))
	case e.weak != "" && !slices.Contains(w, e.weak):
		return refused("%s is too weak, and the rule has no weak=%s", e.name, e.weak)
	}
	return nil
}

// unfit says why a key cannot be used.
func (w weakness) unfit(k key) error {
	if err := w.refuses(k.enctype); err != nil {
		return err
	}
	if len(k.value) != enctypes[k.enctype].length {
		return refused("a key of %s has %d bytes", enctypeName(k.enctype), len(k.value))
	}
	return nil
}

// sealed is EncryptedData (RFC 4120, 5.2.9).
type sealed struct {
	enctype int32
	version int64 // of the key; 0: not said
	cipher  []byte
}

// openWith gives what is in it, or an error that says what it was.
func (s sealed) openWith(lib sealer, k key, usage uint32, what string) ([]byte, error) {
	switch {
	case s.enctype != k.enctype:
		return nil, refused("the %s is sealed with %s, and its key is of %s", what, enctypeName(s.enctype), enctypeName(k.enctype))
	case len(s.cipher) <= enctypes[k.enctype].padding:
		return nil, refused("the %s is too short", what)
	}
	plain, err := lib.open(k, usage, s.cipher)
	if err != nil {
		return nil, refused("the %s is sealed with another key, or was changed", what)
	}
	return plain, nil
}

// Key usage numbers: RFC 4120, 7.5.1, RFC 4121, 2, and MS-PAC, 2.8.
const (
	usageTicket        = 2
	usageAuthenticator = 11
	usageAnswer        = 12
	usagePAC           = 17
	usageAcceptorSign  = 23
	usageInitiatorSign = 25
)
