//go:build integration

package gateway

import (
	"crypto/tls"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
)

// acceptedSuites returns the sorted names of the TLS 1.2 cipher suites with which a handshake succeeds.
func acceptedSuites(addr, serverName string, protocols ...string) (names []string) {
	for _, suite := range append(tls.CipherSuites(), tls.InsecureCipherSuites()...) {
		c, err := tls.Dial("tcp", addr, &tls.Config{
			ServerName:         serverName,
			NextProtos:         protocols,
			InsecureSkipVerify: true,
			MaxVersion:         tls.VersionTLS12,
			CipherSuites:       []uint16{suite.ID},
		})
		if err == nil {
			c.Close()
			names = append(names, suite.Name)
		}
	}
	slices.Sort(names)
	return names
}

func TestTLSListenersAcceptOnlyAEADSuites(t *testing.T) {
	a := newTestCA(t)
	a.openssl(t, "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=rsa", "-keyout", a.file("rsa.key"), "-out", a.file("rsa.crt"))
	all := []string{
		"TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
	}

	for list, want := range map[string][]string{
		"":                                      all,
		"HIGH:!SHA1:!SHA":                       all,
		"!aNULL:@STRENGTH":                      all,
		"HIGH:ECDHE-ECDSA-AES128-GCM-SHA256":    all,
		"ECDHE-RSA-AES128-GCM-SHA256:@STRENGTH": all[:1],
	} {
		_, addr := start(t, Config{Listen: []ListenerConfig{a.listen("rsa", list, "")}}, tlsRules(t))
		if got := acceptedSuites(addr, ""); !slices.Equal(got, want) {
			t.Errorf("the list %q accepts %q, want %q", list, got, want)
		}
	}

	files := *a.listen("rsa", "", "").TLS
	pair, err := tls.LoadX509KeyPair(files.Cert, files.Key)
	must(t, err)
	_, addr := start(t, Config{
		Listen:    []ListenerConfig{{Addr: "127.0.0.1:0", TLS: &TLS{}}},
		SNI:       []SNI{{Name: "named.example", TLS: files}},
		ACMENames: []string{"auto.example"},
		ACME:      fixedACME{pair},
	}, tlsRules(t))

	api := httptest.NewUnstartedServer(http.NotFoundHandler())
	api.TLS, err = files.HTTP1Config(discardLog)
	must(t, err)
	api.StartTLS()
	defer api.Close()

	for what, got := range map[string][]string{
		"sni":               acceptedSuites(addr, "named.example"),
		"acme":              acceptedSuites(addr, "auto.example"),
		"an ACME challenge": acceptedSuites(addr, "auto.example", acmeProtocol),
		"HTTP1Config":       acceptedSuites(api.Listener.Addr().String(), ""),
	} {
		if !slices.Equal(got, all) {
			t.Errorf("%s accepts %q, want %q", what, got, all)
		}
	}
}
