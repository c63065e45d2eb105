package gateway

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"math/big"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// writeSitePair writes a self-signed NAME.crt and its NAME.key into dir.
func writeSitePair(t *testing.T, dir, name string) TLS {
	public, secret, err := ed25519.GenerateKey(rand.Reader)
	must(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour)}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, public, secret)
	must(t, err)
	key, err := x509.MarshalPKCS8PrivateKey(secret)
	must(t, err)

	pair := TLS{Cert: filepath.Join(dir, name+".crt"), Key: filepath.Join(dir, name+".key")}
	must(t, os.WriteFile(pair.Cert, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o600))
	must(t, os.WriteFile(pair.Key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600))
	return pair
}

// isServed reports whether a request without a client certificate for a server name gets a response.
func isServed(t *testing.T, addr, name string) bool {
	transport := &http.Transport{TLSClientConfig: &tls.Config{ServerName: name, InsecureSkipVerify: true}}
	defer transport.CloseIdleConnections()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+addr, nil)
	must(t, err)
	r.Host = name

	response, err := transport.RoundTrip(r)
	if err == nil {
		response.Body.Close()
	}
	return err == nil
}

func TestSNIEntryWithFinalDotRequiresItsClientCertificate(t *testing.T) {
	pair := writeSitePair(t, t.TempDir(), "default")
	site := TLS{Cert: pair.Cert, Key: pair.Key, ClientCA: "!" + pair.Cert}
	_, addr := start(t, Config{
		Listen: []ListenerConfig{{Addr: "127.0.0.1:0", TLS: &pair}},
		SNI:    []SNI{{Name: "a.test.", TLS: site}, {Name: "*.b.test.", TLS: site}},
	}, http.NotFoundHandler())

	for name, want := range map[string]bool{"a.test": false, "x.b.test": false, "c.test": true} {
		if got := isServed(t, addr, name); got != want {
			t.Errorf("%s: served = %v, want %v", name, got, want)
		}
	}
}

func TestIncompleteSNIDirSiteWithClientCAFailsHandshake(t *testing.T) {
	dir := t.TempDir()
	pair := writeSitePair(t, dir, "default")
	for _, name := range []string{"complete", "nokey", "nocert", "nothing"} {
		must(t, os.Symlink(pair.Cert, filepath.Join(dir, name+".ca")))
	}
	writeSitePair(t, dir, "complete")
	must(t, os.Remove(writeSitePair(t, dir, "nokey").Key))
	must(t, os.Remove(writeSitePair(t, dir, "nocert").Cert))
	must(t, os.Remove(writeSitePair(t, dir, "noca").Key))
	writeSitePair(t, dir, "dangling")
	must(t, os.Symlink("missing", filepath.Join(dir, "dangling.ca")))

	cfg := Config{Listen: []ListenerConfig{{Addr: "127.0.0.1:0", TLS: &pair}}, SNIDir: SNIDir{Path: dir}}
	_, addr := start(t, cfg, http.NotFoundHandler())
	for name, want := range map[string]bool{
		"complete": true, "noca": true, "unknown": true, "nokey": false, "nocert": false, "nothing": false, "dangling": false,
	} {
		if got := isServed(t, addr, name); got != want {
			t.Errorf("%s: served = %v, want %v", name, got, want)
		}
	}

	// A certificate that the listener's CA has verified does not reach the site through another server name either.
	var log strings.Builder
	g := New(cfg, http.NotFoundHandler(), slog.New(slog.NewTextHandler(&log, nil)))
	r := httptest.NewRequest(http.MethodGet, "https://nokey/", nil)
	r.TLS = &tls.ConnectionState{ServerName: "unknown", PeerCertificates: []*x509.Certificate{{}}}
	for range 3 {
		if !g.isMisdirected(r, &TLS{ClientCA: "!" + pair.Cert}) {
			t.Error("the listener's CA admits a client to the site")
		}
	}
	if strings.Count(log.String(), "no certificate and key") != 1 || !strings.Contains(log.String(), "name=nokey") {
		t.Errorf("log = %q, want one warning with the name", log.String())
	}
}
