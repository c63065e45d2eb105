package spnego

import "github.com/jcmturner/gokrb5/v8/crypto"

// sealer is what we take from a library of Kerberos: its encryption types (RFC 3961). Whoever calls it has checked
// with enctypes that it knows the type, that the key is as long as it must be, and that sealed bytes are not too
// few.
type sealer interface {
	open(k key, usage uint32, sealed []byte) ([]byte, error) // fails unless it was sealed so
	seal(k key, usage uint32, plain []byte) ([]byte, error)
	checksum(k key, usage uint32, text []byte) ([]byte, error)
}

// gokrb5 is github.com/jcmturner/gokrb5.
type gokrb5 struct{}

func (gokrb5) open(k key, usage uint32, sealed []byte) ([]byte, error) {
	e, err := crypto.GetEtype(k.enctype)
	if err != nil {
		return nil, err
	}
	return e.DecryptMessage(k.value, sealed, usage)
}

func (gokrb5) seal(k key, usage uint32, plain []byte) ([]byte, error) {
	e, err := crypto.GetEtype(k.enctype)
	if err != nil {
		return nil, err
	}
	_, sealed, err := e.EncryptMessage(k.value, plain, usage)
	return sealed, err
}

func (gokrb5) checksum(k key, usage uint32, text []byte) ([]byte, error) {
	e, err := crypto.GetEtype(k.enctype)
	if err != nil {
		return nil, err
	}
	return e.GetChecksumHash(k.value, text, usage)
}
