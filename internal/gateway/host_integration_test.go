//go:build integration

package gateway

import (
	"crypto/tls"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/cohortd/cohort/router/hostheader"
)

// nginx must read the same name from every Host that the gateway passes on.
func TestHostParserAgreesWithNginx(t *testing.T) {
	addr := startNginx(t, "location / { return 200 $host; }\n")
	nginxHost := func(value string) string {
		header, body, _ := strings.Cut(rawRequestEOF(t, addr, "GET / HTTP/1.0\r\nHost: "+value+"\r\n\r\n"), "\r\n\r\n")
		if !strings.HasPrefix(header, "HTTP/1.1 200") {
			return "(rejected)"
		}
		return strings.Trim(body, "[]")
	}

	for value, want := range validHosts {
		got, _ := hostheader.Parse(value)
		if nginx := nginxHost(value); got != want || nginx != want {
			t.Errorf("%q: got %q, and %q from nginx; want %q", value, got, nginx, want)
		}
	}

	for _, value := range invalidHosts {
		if got, ok := hostheader.Parse(value); ok {
			t.Errorf("%q was accepted as %q; nginx reads %q", value, got, nginxHost(value))
		}
	}
}

func TestClientCertificateIsOnlyValidForSitesOfItsCA(t *testing.T) {
	a, b := newTestCA(t), newTestCA(t)
	a.sign(t, "server", "/CN=server")
	a.sign(t, "client", "/CN=client")
	certificate, err := tls.LoadX509KeyPair(a.file("client.crt"), a.file("client.key"))
	must(t, err)

	b.sign(t, "dir", "/CN=dir")
	must(t, os.Link(b.file("ca.crt"), b.file("dir.ca")))
	for _, name := range []string{"broken.ca", "broken.crt", "broken.key"} {
		must(t, os.Link(b.file("ca.crt"), b.file(name)))
	}

	const noCA, withCA = 0, 1
	cfg := Config{
		Listen: []ListenerConfig{noCA: a.listen("server", "", ""), withCA: a.listen("server", "", b.file("ca.crt"))},
		SNIDir: SNIDir{Path: string(b)},
	}

	for name, ca := range map[string]string{"a": a.file("ca.crt"), "admin": "!" + a.file("ca.crt"), "b": b.file("ca.crt")} {
		cfg.SNI = append(cfg.SNI, SNI{Name: name, TLS: *a.listen("server", "", ca).TLS})
	}
	g, addr := start(t, cfg, routerWith(t, "return:200"))

	for _, tc := range []struct {
		listener         int
		name, host, want string
		anonymous        bool
	}{
		{name: "other", host: "admin:443:1", anonymous: true, want: "400"},
		{name: "a", host: "admin", anonymous: true, want: "421"},
		{name: "a", host: "b", anonymous: true, want: "200"},
		{name: "a", host: "A.:443", want: "200"},
		{name: "admin", host: "a", want: "200"},
		{name: "a", host: "B.:443", want: "421"},
		{name: "a", host: "dir", want: "421"},
		{name: "a", host: "", want: "200"},
		{listener: withCA, name: "a", host: "", want: "421"},
	} {
		client := &tls.Config{ServerName: tc.name, InsecureSkipVerify: true}
		if !tc.anonymous {
			client.Certificates = []tls.Certificate{certificate}
		}
		c, err := tls.Dial("tcp", g.Addrs()[tc.listener].String(), client)
		must(t, err)

		fmt.Fprintf(c, "GET / HTTP/1.0\r\nHost: %s\r\n\r\n", tc.host)
		got, err := io.ReadAll(c)
		c.Close()
		if _, status, _ := strings.Cut(string(got), " "); !strings.HasPrefix(status, tc.want) {
			t.Errorf("%+v: got %.12q, %v", tc, got, err)
		}
	}

	if c, err := tls.Dial("tcp", addr, &tls.Config{ServerName: "broken", InsecureSkipVerify: true}); err == nil {
		c.Close()
		t.Error("a site with its own client CA fell back to the settings of the listener")
	}
}
