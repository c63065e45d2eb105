package gateway

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
)

// Certificates is the immutable part of the TLS settings that a reload replaces: the SNI entries and the ACME names.
type Certificates struct {
	sni       []SNI
	matchers  sniMatchers // one for each entry of sni
	acmeNames []string
	reloaders map[TLS]*certReloader // for each entry of sni on each listener; see SNI.on
	tickets   []*tls.Config         // by listener; each only holds and rotates session ticket keys
}

// StageCertificates loads the fields SNI and ACMENames of cfg. Handshakes are not affected. Open connections are not
// verified again, so the fields must be unchanged if there is any client CA. It must not be called while Run is starting.
func (g *Gateway) StageCertificates(cfg Config) (*Certificates, error) {
	matchers, err := cfg.compileSNI()
	if err != nil {
		return nil, err
	}

	previous := g.certificates.Load()
	c := &Certificates{sni: cfg.SNI, matchers: matchers, acmeNames: cfg.ACMENames, reloaders: map[TLS]*certReloader{}}
	var errs []error
	for _, l := range g.cfg.Listen {
		c.tickets = append(c.tickets, new(tls.Config))
		if l.TLS == nil {
			continue
		}

		for _, s := range c.sni {
			t := s.on(*l.TLS)
			reloader := cmp.Or(c.reloaders[t], previous.reloaders[t]) // it keeps a valid certificate if the files become invalid
			if reloader == nil {
				reloader, err = newCertReloader(t, g.log)
				if ignoreValidityError(err) != nil {
					errs = append(errs, fmt.Errorf("%s: %w", s.Where, err))
				}
			}
			c.reloaders[t] = reloader
		}
	}

	// A resumed session needs no certificate, so a ticket would outlive the removal of its certificate.
	if previous.tickets != nil && c.includes(previous) {
		c.tickets = previous.tickets
	}
	return c, errors.Join(errs...)
}

// ActivateCertificates makes the next handshake use c.
func (g *Gateway) ActivateCertificates(c *Certificates) { g.certificates.Store(c) }

// includes reports whether c has all SNI entries and ACME names of other.
func (c *Certificates) includes(other *Certificates) bool {
	for _, old := range other.sni {
		same := func(s SNI) bool { return s.Name == old.Name && s.Regexp == old.Regexp && s.TLS == old.TLS }
		if !slices.ContainsFunc(c.sni, same) {
			return false
		}
	}
	return !slices.ContainsFunc(other.acmeNames, func(name string) bool { return !slices.Contains(c.acmeNames, name) })
}

// tlsConfigs loads the certificates, and returns the TLS configuration of each listener, with nil for plaintext listeners.
func (g *Gateway) tlsConfigs() ([]*tls.Config, error) {
	certificates, err := g.StageCertificates(g.cfg)
	if err != nil {
		return nil, err
	}
	g.ActivateCertificates(certificates)

	configs := make([]*tls.Config, len(g.cfg.Listen))
	var errs []error
	for i, l := range g.cfg.Listen {
		if l.TLS == nil {
			continue
		}
		choose, err := g.configForClient(*l.TLS)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", l.Where, err))
			continue
		}
		configs[i] = g.listenerTLSConfig(i, g.withACME(choose))
	}
	return configs, errors.Join(errs...)
}

// tlsChooser returns the configuration for a handshake. The caller may modify the result.
type tlsChooser func(*Certificates, *tls.ClientHelloInfo) (*tls.Config, error)

// listenerTLSConfig returns a configuration that performs each handshake of a listener with the current Certificates.
func (g *Gateway) listenerTLSConfig(listener int, choose tlsChooser) *tls.Config {
	return &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		c := g.certificates.Load()
		config, err := choose(c, hello)
		if err != nil {
			return nil, err
		}
		config.WrapSession = c.tickets[listener].EncryptTicket
		config.UnwrapSession = c.tickets[listener].DecryptTicket
		return config, nil
	}}
}
