package gateway

import (
	"crypto/tls"
	"net/http"
	"slices"
)

// acmeProtocol is the ALPN protocol of the challenge TLS-ALPN-01 (RFC 8737).
const acmeProtocol = "acme-tls/1"

// ACME provides automatic certificates, and answers their challenges. *acme.Manager implements it.
type ACME interface {
	Certificate(name string) *tls.Certificate
	TLSChallenge(*tls.ClientHelloInfo) (*tls.Certificate, error)
	ServeChallenge(http.ResponseWriter, *http.Request) bool
}

// withACME extends a tlsChooser. An automatic certificate replaces the one from a file, but
// the ciphers and the client CA that choose selects still apply. If a client sends no name and there is no file, it gets
// the certificate of the first name.
func (g *Gateway) withACME(choose tlsChooser) tlsChooser {
	if len(g.cfg.ACMENames) == 0 {
		return choose
	}

	return func(certificates *Certificates, hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if slices.Equal(hello.SupportedProtos, []string{acmeProtocol}) {
			return &tls.Config{
				GetCertificate:         g.cfg.ACME.TLSChallenge,
				NextProtos:             []string{acmeProtocol},
				MinVersion:             tls.VersionTLS12,
				CipherSuites:           aeadSuites(),
				SessionTicketsDisabled: true,
			}, nil
		}

		config, err := choose(certificates, hello)
		if err != nil {
			return nil, err
		}

		name := normalizeHost(hello.ServerName)
		if name == "" && len(config.Certificates) == 0 {
			name = certificates.acmeNames[0]
		}

		if c := g.cfg.ACME.Certificate(name); c != nil {
			config.Certificates = []tls.Certificate{*c}
		}
		return config, nil
	}
}
