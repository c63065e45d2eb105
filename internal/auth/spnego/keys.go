package spnego

import (
	"fmt"
	"slices"
)

// encryptionKey is a secret of an encryption type.
type encryptionKey struct {
	enctype int32
	value   []byte
}

// enctypeInfo is what there is to know of an encryption type before a key of it is used.
type enctypeInfo struct {
	name     string
	weak     string // what weak= calls it; "": it is a good one
	length   int    // of keys, in bytes
	overhead int    // what sealing adds at least, in bytes: confounder and checksum
}

// enctypes are those that count at all: RFC 3962, RFC 8009, RFC 4757, RFC 3961. DES alone is none of them.
var enctypes = map[int32]enctypeInfo{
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

// allowedWeakEnctypes is which weak encryption types count all the same.
type allowedWeakEnctypes []string

// checkEnctype says why a key of the type does not count.
func (w allowedWeakEnctypes) checkEnctype(id int32) error {
	e, ok := enctypes[id]
	switch {
	case !ok:
		return rejectf("%s is not known here", enctypeName(id))
	case e.weak != "" && !slices.Contains(w, e.weak):
		return rejectf("%s is too weak, and the rule has no weak=%s", e.name, e.weak)
	}
	return nil
}

// checkKey says why a key cannot be used.
func (w allowedWeakEnctypes) checkKey(k encryptionKey) error {
	if err := w.checkEnctype(k.enctype); err != nil {
		return err
	}
	if len(k.value) != enctypes[k.enctype].length {
		return rejectf("a key of %s has %d bytes", enctypeName(k.enctype), len(k.value))
	}
	return nil
}

// encryptedData is EncryptedData (RFC 4120, 5.2.9).
type encryptedData struct {
	enctype int32
	kvno    int64 // of the key; 0: not said
	cipher  []byte
}

// decrypt gives what is in it, or an error that says what it was.
func (s encryptedData) decrypt(provider cryptoProvider, k encryptionKey, usage uint32, what string) ([]byte, error) {
	switch {
	case s.enctype != k.enctype:
		return nil, rejectf("the %s is sealed with %s, and its key is of %s", what, enctypeName(s.enctype), enctypeName(k.enctype))
	case len(s.cipher) <= enctypes[k.enctype].overhead:
		return nil, rejectf("the %s is too short", what)
	}
	plain, err := provider.decrypt(k, usage, s.cipher)
	if err != nil {
		return nil, rejectf("the %s is sealed with another key, or was changed", what)
	}
	return plain, nil
}

// Key usage numbers: RFC 4120, 7.5.1, RFC 4121, 2, and MS-PAC, 2.8.
const (
	usageTicket        = 2
	usageAuthenticator = 11
	usageAPRep         = 12
	usagePAC           = 17
	usageAcceptorSign  = 23
	usageInitiatorSign = 25
)
