package testservers

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"time"
)

// Certificates writes test certificates to dir: the CA ca.pem, and, signed by it, server.pem and server.key for
// 127.0.0.1 and client.pem and client.key. It also writes stranger.pem, an unrelated CA that no server trusts.
func Certificates(dir string) error {
	ca, err := newCertificate(dir, "ca", nil)
	if err != nil {
		return err
	}
	_, serverErr := newCertificate(dir, "server", ca)
	_, clientErr := newCertificate(dir, "client", ca)
	_, strangerErr := newCertificate(dir, "stranger", nil)
	return errors.Join(serverErr, clientErr, strangerErr)
}

type certificate struct {
	*x509.Certificate
	key *ecdsa.PrivateKey
}

// newCertificate writes NAME.pem and NAME.key. With a nil parent it creates a self-signed CA.
func newCertificate(dir, name string, parent *certificate) (*certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}

	c := &certificate{&x509.Certificate{
		SerialNumber:          big.NewInt(time.Now().UnixNano()),
		Subject:               pkix.Name{CommonName: name},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().Add(time.Hour),
		IPAddresses:           []net.IP{net.IPv4(127, 0, 0, 1)},
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
	}, key}

	if parent == nil {
		c.IsCA = true
		c.KeyUsage = x509.KeyUsageCertSign
		c.ExtKeyUsage = nil
		parent = c
	}

	der, err := x509.CreateCertificate(rand.Reader, c.Certificate, parent.Certificate, &key.PublicKey, parent.key)
	if err != nil {
		return nil, err
	}

	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}

	for file, block := range map[string]*pem.Block{
		name + ".pem": {Type: "CERTIFICATE", Bytes: der},
		name + ".key": {Type: "PRIVATE KEY", Bytes: keyDER},
	} {
		if err := os.WriteFile(filepath.Join(dir, file), pem.EncodeToMemory(block), 0o600); err != nil {
			return nil, err
		}
	}
	return c, nil
}
