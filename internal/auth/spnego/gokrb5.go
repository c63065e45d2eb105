package spnego

import "github.com/jcmturner/gokrb5/v8/crypto"

// cryptoProvider is what we take from a library of Kerberos: its encryption types (RFC 3961). Whoever calls it has checked
// with enctypes that it knows the type, that the key is as long as it must be, and that sealed bytes are not too
// few.
type cryptoProvider interface {
	decrypt(k encryptionKey, usage uint32, ciphertext []byte) ([]byte, error) // fails unless it was sealed so
	encrypt(k encryptionKey, usage uint32, plain []byte) ([]byte, error)
	checksum(k encryptionKey, usage uint32, text []byte) ([]byte, error)
}

// gokrb5Crypto is github.com/jcmturner/gokrb5.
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
