package gateway

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/cohortd/cohort/router"
	"github.com/cohortd/cohort/router/hostheader"
)

// SNI configures the certificate for a TLS server name. It applies to all TLS listeners.
type SNI struct {
	Name   string // host name; *.NAME matches exactly one additional label
	Regexp bool   // Name is a regular expression
	TLS    TLS    // an empty ClientCA inherits that of the listener
	Where  string // file:line, for error messages
}

// sniMatchers holds a server name matcher for each entry of Config.SNI.
type sniMatchers []func(name string) bool

// compileSNI returns the matchers for c.SNI, and reports every invalid name.
func (c Config) compileSNI() (sniMatchers, error) {
	all := make(sniMatchers, len(c.SNI))
	var errs []error
	for i, s := range c.SNI {
		var err error
		all[i], err = s.compile()
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", s.Where, err))
		}
	}
	return all, errors.Join(errs...)
}

func (s SNI) compile() (func(name string) bool, error) {
	if s.Regexp {
		return router.CompileRegexp(s.Name)
	}

	wanted, wild := strings.CutPrefix(normalizeHost(s.Name), "*.")
	if wanted == "" || strings.ContainsAny(wanted, "*:/ ") {
		return nil, fmt.Errorf("invalid server name %q: expected a host name or *.NAME", s.Name)
	}

	return func(name string) bool {
		if wild {
			_, name, _ = strings.Cut(name, ".")
		}
		return name == wanted
	}, nil
}

// normalizeHost lowercases a host name and removes a trailing dot.
func normalizeHost(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }

// find returns the index of the first SNI entry that matches a normalized name, or -1.
func (m sniMatchers) find(name string) int {
	return slices.IndexFunc(m, func(matches func(string) bool) bool { return name != "" && matches(name) })
}

// on returns the settings of s on a listener.
func (s SNI) on(listenerTLS TLS) TLS {
	s.TLS.ClientCA = cmp.Or(s.TLS.ClientCA, listenerTLS.ClientCA)
	return s.TLS
}

// configForClient returns the tlsChooser of a listener. It tries the SNI entries, then sni-dir, then the listener's own
// certificate.
func (g *Gateway) configForClient(listenerTLS TLS) (tlsChooser, error) {
	certificate, err := newCertReloader(listenerTLS, g.log)
	files := &sniDirCache{log: g.log, names: map[string]*certReloader{}}
	return func(c *Certificates, hello *tls.ClientHelloInfo) (*tls.Config, error) {
		name := normalizeHost(hello.ServerName)
		if i := c.matchers.find(name); i >= 0 {
			return c.reloaders[c.sni[i].on(listenerTLS)].current().Clone(), nil
		}

		t, found, err := g.sniDir.lookup(name, listenerTLS.ClientCA)
		if err != nil {
			return nil, err
		}
		if !found {
			return certificate.current().Clone(), nil
		}

		if config := files.current(name, t); config != nil {
			return config.Clone(), nil
		}
		if t.ClientCA != listenerTLS.ClientCA {
			// The listener's configuration would verify the clients of this site against another CA.
			return nil, fmt.Errorf("sni-dir has a client CA but no usable certificate for %s", name)
		}
		return certificate.current().Clone(), nil
	}, ignoreValidityError(err)
}

// isMisdirected reports whether the TLS handshake was for a server name whose client CA does not fit the Host of a
// request, which must be valid. Either the Host requires a certificate that the handshake did not, or the client
// presented one that was verified against another CA. It also reports true if either CA is unknown.
func (g *Gateway) isMisdirected(r *http.Request, listenerTLS *TLS) bool {
	if r.TLS == nil || listenerTLS == nil {
		return false
	}

	presented := len(r.TLS.PeerCertificates) > 0
	requiresCert := func(s SNI) bool { return strings.HasPrefix(s.TLS.ClientCA, "!") }
	if !presented && !requiresCert(SNI{TLS: *listenerTLS}) && !slices.ContainsFunc(g.certificates.Load().sni, requiresCert) {
		return false
	}

	requested, _ := hostheader.Parse(r.Host)
	negotiated := normalizeHost(r.TLS.ServerName)
	if requested == negotiated {
		return false
	}

	wanted, wantedErr := g.clientCAFor(requested, listenerTLS)
	used, usedErr := g.clientCAFor(negotiated, listenerTLS)
	switch {
	case wantedErr != nil || usedErr != nil:
		return true
	case strings.HasPrefix(wanted, "!"):
		return wanted != used
	case requested == "" && wanted == "": // a health probe, on a listener without a client CA
		return false
	}
	return presented && wanted != strings.TrimPrefix(used, "!")
}

// clientCAFor returns the ClientCA setting that applies to a server name, including any "!" prefix.
func (g *Gateway) clientCAFor(name string, listenerTLS *TLS) (string, error) {
	c := g.certificates.Load()
	if i := c.matchers.find(name); i >= 0 {
		return c.sni[i].on(*listenerTLS).ClientCA, nil
	}

	t, found, err := g.sniDir.lookup(name, listenerTLS.ClientCA)
	if found {
		return t.ClientCA, nil
	}
	return listenerTLS.ClientCA, err
}
