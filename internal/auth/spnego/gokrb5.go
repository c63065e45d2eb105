package spnego

import "github.com/jcmturner/gokrb5/v8/crypto"

// cryptoProvider implements the Kerberos encryption and checksum operations (RFC 3961). Callers must first check
// against enctypes that the encryption type is supported, the key has the right length, and the ciphertext is long
// enough.
type cryptoProvider interface {
	decrypt(k encryptionKey, usage uint32, ciphertext []byte) ([]byte, error) // fails if the integrity check does
	encrypt(k encryptionKey, usage uint32, plain []byte) ([]byte, error)
	checksum(k encryptionKey, usage uint32, text []byte) ([]byte, error)
}

// gokrb5Crypto implements cryptoProvider with github.com/jcmturner/gokrb5.
type gokrb5Crypto struct{}

func (gokrb5Crypto) decrypt(k encryptionKey, usage uint32, ciphertext []byte) ([]byte, error) {
	e, err := crypto.GetEtype(k.enctype)
	if err != nil {
		return nil, err
	}
	return e.DecryptMessage(k.value, ciphertext, usage)
}

func (gokrb5Crypto) encrypt(k encryptionKey, usage uint32, plain []byte) ([]byte, error) {
	e, err := crypto.GetEtype(k.enctype)
	if err != nil {
		return nil, err
	}
	_, ciphertext, err := e.EncryptMessage(k.value, plain, usage)
	return ciphertext, err
}

func (gokrb5Crypto) checksum(k encryptionKey, usage uint32, text []byte) ([]byte, error) {
	e, err := crypto.GetEtype(k.enctype)
	if err != nil {
		return nil, err
	}
	return e.GetChecksumHash(k.value, text, usage)
}
