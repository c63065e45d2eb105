package gateway

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/cohortd/cohort/router"
)

// SNI is a certificate for clients that ask for a name, on all addresses that are encrypted.
type SNI struct {
	Name   string // *.NAME is every name with one word more
	Regexp bool   // Name is an expression
	TLS    TLS    // without a ClientCA it is that of the address
	Where  string // file:line, for messages
}

// names say for each SNI whether it is for a name.
type names []func(name string) bool

// names judges the Config, too.
func (c Config) names() (names, error) {
	all := make(names, len(c.SNI))
	var mistakes []error
	for i, s := range c.SNI {
		var err error
		if all[i], err = s.compile(); err != nil {
			mistakes = append(mistakes, fmt.Errorf("%s: %w", s.Where, err))
		}
	}
	return all, errors.Join(mistakes...)
}

func (s SNI) compile() (func(name string) bool, error) {
	if s.Regexp {
		return router.Expression(s.Name)
	}
	wanted, wild := strings.CutPrefix(strings.ToLower(s.Name), "*.")
	if wanted == "" || strings.ContainsAny(wanted, "*:/ ") {
		return nil, fmt.Errorf("%q is no name of a host, and no *.NAME", s.Name)
	}
	return func(name string) bool {
		if wild {
			_, name, _ = strings.Cut(name, ".")
		}
		return name == wanted
	}, nil
}

// plainName is a name as it is compared.
func plainName(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }

// find is the first SNI of a plain name; -1: there is none.
func (n names) find(name string) int {
	return slices.IndexFunc(n, func(matches func(string) bool) bool { return name != "" && matches(name) })
}

// choose is for tls.Config.GetConfigForClient.
func (g *Gateway) choose(own TLS) (func(*tls.ClientHelloInfo) (*tls.Config, error), error) {
	certificate, err := newCertificates(own, g.log)
	err = undated(err)
	named := make([]*certificates, len(g.cfg.SNI))
	for i, s := range g.cfg.SNI {
		s.TLS.ClientCA = cmp.Or(s.TLS.ClientCA, own.ClientCA)
		var mistake error
		if named[i], mistake = newCertificates(s.TLS, g.log); undated(mistake) != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w", s.Where, mistake))
		}
	}
	files := &found{SNIDir: g.cfg.SNIDir, authorities: own.ClientCA, log: g.log, names: map[string]*certificates{}}
	return func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		name := plainName(hello.ServerName)
		if i := g.names.find(name); i >= 0 {
			return named[i].current(hello)
		}
		if config := files.current(name); config != nil {
			return config, nil
		}
		return certificate.current(hello)
	}, err
}

// misdirected says that a request is for a name whose clients must show a certificate, and came on a connection that was
// made for another name, where another one will do, or none.
func (g *Gateway) misdirected(r *http.Request, own *TLS) bool {
	insists := func(s SNI) bool { return strings.HasPrefix(s.TLS.ClientCA, "!") }
	if r.TLS == nil || own == nil || !insists(SNI{TLS: *own}) && !slices.ContainsFunc(g.cfg.SNI, insists) {
		return false
	}
	host, _, err := net.SplitHostPort(r.Host)
	if err != nil {
		host = r.Host
	}
	asked, met := plainName(host), plainName(r.TLS.ServerName)
	if asked == met {
		return false
	}
	wanted := g.authorities(asked, own)
	return strings.HasPrefix(wanted, "!") && wanted != g.authorities(met, own)
}

// authorities are those by which clients of a name are judged, as TLS has them.
func (g *Gateway) authorities(name string, own *TLS) string {
	if i := g.names.find(name); i >= 0 {
		return cmp.Or(g.cfg.SNI[i].TLS.ClientCA, own.ClientCA)
	}
	if t, ok := g.cfg.SNIDir.of(name, own.ClientCA); ok {
		return t.ClientCA
	}
	return own.ClientCA
}
