package spnego

import (
	"fmt"
	"slices"
)

// encryptionKey is a Kerberos key with its encryption type.
type encryptionKey struct {
	enctype int32
	value   []byte
}

// enctypeInfo describes a Kerberos encryption type, for validating keys and ciphertexts before use.
type enctypeInfo struct {
	name     string
	weak     string // value of weak= that enables it; "" if the type is strong
	length   int    // key length in bytes
	overhead int    // minimum bytes that encryption adds: confounder and checksum
}

// enctypes lists the supported encryption types (RFC 3961, RFC 3962, RFC 4757, RFC 8009). Single DES is not supported.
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

// allowedWeakEnctypes lists the weak encryption types that a rule enables with weak=.
type allowedWeakEnctypes []string

// checkEnctype returns an error if the encryption type is unsupported, or is weak and not enabled.
func (w allowedWeakEnctypes) checkEnctype(id int32) error {
	e, ok := enctypes[id]
	switch {
	case !ok:
		return rejectf("%s is not supported", enctypeName(id))
	case e.weak != "" && !slices.Contains(w, e.weak):
		return rejectf("%s is too weak; set weak=%s to allow it", e.name, e.weak)
	}
	return nil
}

// checkKey returns an error if the key has a disallowed encryption type or the wrong length.
func (w allowedWeakEnctypes) checkKey(k encryptionKey) error {
	if err := w.checkEnctype(k.enctype); err != nil {
		return err
	}
	if len(k.value) != enctypes[k.enctype].length {
		return rejectf("invalid key length: %s key has %d bytes", enctypeName(k.enctype), len(k.value))
	}
	return nil
}

// encryptedData is a Kerberos EncryptedData structure (RFC 4120, section 5.2.9).
type encryptedData struct {
	enctype int32
	kvno    int64 // key version number; 0 if absent
	cipher  []byte
}

// decrypt returns the plaintext. what names the structure in error messages.
func (d encryptedData) decrypt(provider cryptoProvider, k encryptionKey, usage uint32, what string) ([]byte, error) {
	switch {
	case d.enctype != k.enctype:
		return nil, rejectf("%s is encrypted with %s, but the key type is %s", what, enctypeName(d.enctype), enctypeName(k.enctype))
	case len(d.cipher) <= enctypes[k.enctype].overhead:
		return nil, rejectf("encrypted %s is too short", what)
	}
	plain, err := provider.decrypt(k, usage, d.cipher)
	if err != nil {
		return nil, rejectf("cannot decrypt %s: wrong key or modified data", what)
	}
	return plain, nil
}

// Key usage numbers (RFC 4120, section 7.5.1; RFC 4121, section 2; MS-PAC, section 2.8).
const (
	usageTicket        = 2
	usageAuthenticator = 11
	usageAPRep         = 12
	usagePAC           = 17
	usageAcceptorSign  = 23
	usageInitiatorSign = 25
)
