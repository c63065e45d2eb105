//go:build integration

package gateway

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"testing"
)

// fixedACME has one certificate, for auto.example and for every TLS challenge.
type fixedACME struct{ pair tls.Certificate }

func newFixedACME(t *testing.T, a testCA) fixedACME {
	a.sign(t, "auto", "/CN=auto")
	pair, err := tls.LoadX509KeyPair(a.file("auto.crt"), a.file("auto.key"))
	must(t, err)
	return fixedACME{pair}
}

func (f fixedACME) Certificate(name string) *tls.Certificate {
	return map[string]*tls.Certificate{"auto.example": &f.pair}[name]
}

func (f fixedACME) TLSChallenge(*tls.ClientHelloInfo) (*tls.Certificate, error) { return &f.pair, nil }

func (fixedACME) ServeChallenge(http.ResponseWriter, *http.Request) bool { return false }

func TestACMECertificateIsSelectedBesideFiles(t *testing.T) {
	a := newTestCA(t)
	a.sign(t, "server", "/CN=server")
	a.sign(t, "named", "/CN=named")

	g, _ := start(t, Config{
		Listen:    []ListenerConfig{a.listen("server", "", ""), {Addr: "localhost:0", TLS: &TLS{}}},
		SNI:       []SNI{{Name: "*.example", TLS: *a.listen("named", "", "").TLS}},
		ACMENames: []string{"auto.example"}, ACME: newFixedACME(t, a),
	}, tlsRules(t))

	for listener, names := range []map[string]string{
		{"Auto.Example": "auto", "files.example": "named", "other.test": "server", "": "server"},
		{"auto.example": "auto", "files.example": "named", "": "auto"},
	} {
		for name, want := range names {
			if got, _ := a.served(t, g.Addrs()[listener].String(), name, "x"); got != want {
				t.Errorf("listener %d serves %q for the name %q, want %q", listener, got, name, want)
			}
		}
	}
}

// The handshake of a challenge requests no client certificate, so it must not be a way around that requirement.
func TestChallengeConnectionCannotSendRequests(t *testing.T) {
	a := newTestCA(t)
	auto := newFixedACME(t, a)
	g, _ := start(t, Config{
		Listen:    []ListenerConfig{{Addr: "127.0.0.1:0", TLS: &TLS{ClientCA: "!" + a.file("ca.crt")}}},
		ACMENames: []string{"auto.example"}, ACME: auto,
	}, tlsRules(t))

	addr := g.Addrs()[0].String()
	if _, status := a.served(t, addr, "auto.example", "auto.example", auto.pair); status != "200" {
		t.Errorf("with a client certificate: %s, want 200", status)
	}
	if _, status := a.served(t, addr, "auto.example", "auto.example"); status != "rejected" {
		t.Errorf("without a client certificate: %s, want rejected", status)
	}

	c, err := tls.Dial("tcp", addr, &tls.Config{ServerName: "auto.example", InsecureSkipVerify: true, NextProtos: []string{acmeProtocol}})
	must(t, err)
	defer c.Close()
	fmt.Fprint(c, "GET / HTTP/1.1\r\nHost: auto.example\r\nConnection: close\r\n\r\n")
	if response, _ := io.ReadAll(c); len(response) > 0 {
		t.Errorf("a request after the handshake of a challenge got %q, want no response", response)
	}
}
