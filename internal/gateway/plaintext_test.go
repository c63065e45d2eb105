package gateway

import (
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/internal/gateway/static"
)

func TestPlainListenerRefusesSiteThatRequiresClientCertificate(t *testing.T) {
	const challenge = "/.well-known/acme-challenge/"
	pair := writeSitePair(t, t.TempDir(), "default")
	withCA := func(clientCA string) TLS { return TLS{Cert: pair.Cert, Key: pair.Key, ClientCA: clientCA} }
	required := withCA("!" + pair.Cert)

	dir := gatewaytest.WriteTree(t, map[string]string{"page": "secret", challenge[1:] + "token": "token.thumb-print\n"})
	sniDir := t.TempDir()
	writeSitePair(t, sniDir, "dir.test")
	cfg := Config{
		Static: static.Config{CheckDirs: []string{dir}},
		SNIDir: SNIDir{Path: sniDir},
		SNI: []SNI{
			{Name: "*.staff.test", TLS: required}, {Name: "optional.test", TLS: withCA(pair.Cert)}, {Name: "inherits.test", TLS: pair},
		},
	}
	site, _ := newSite(t, cfg,
		"route = ^/early static:"+dir+"/page",
		"route = ^/next static-next:"+dir+"/page",
		"route = ^/denied return:403",
		"route = ^/go addvar:TO=https://${HTTP_HOST}",
		"route = ^/(go|early|denied) redirect:${TO}${REQUEST_URI}",
		"route = /fallback$ static:"+dir+"/page")

	for listenerTLS, inherited := range map[TLS]string{pair: "200", required: "421"} {
		cfg.Listen = []ListenerConfig{{Addr: "127.0.0.1:0"}, {Addr: "localhost:0", TLS: &listenerTLS}}
		_, addr := start(t, cfg, site)

		for request, want := range map[string]string{
			"a.staff.test /page":     "421",
			"A.Staff.test.:80 /page": "421",
			"a.staff.test /early":    "421",
			"a.staff.test /next":     "421",
			"a.staff.test /denied":   "421",
			"a.staff.test /go":       "302",
			"optional.test /page":    "200",
			"other.test /page":       "200",
			"inherits.test /page":    inherited,
			"dir.test /page":         inherited,

			"a.staff.test " + challenge + "token":    "200",
			"a.staff.test " + challenge + "fallback": "421",
		} {
			host, target, _ := strings.Cut(request, " ")
			got := rawRequest(t, "tcp", addr, "GET "+target+" HTTP/1.1\r\nHost: "+host+"\r\nConnection: close\r\n\r\n")
			if !strings.HasPrefix(got, "HTTP/1.1 "+want) || (want != "200" && strings.Contains(got, "secret")) {
				t.Errorf("%s, with the listener's CA %q: got %q, want %s", request, listenerTLS.ClientCA, got, want)
			}
		}
	}
}
