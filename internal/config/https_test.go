package config

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway"
)

// writeKeyPair writes a self-signed certificate and its key, and returns their paths.
func writeKeyPair(t *testing.T) (cert, key string) {
	dir := t.TempDir()
	cert = filepath.Join(dir, "cert.pem")
	key = filepath.Join(dir, "key.pem")
	public, secret, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}

	c := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, c, c, public, secret)
	if err != nil {
		t.Fatal(err)
	}

	encoded, err := x509.MarshalPKCS8PrivateKey(secret)
	if err != nil {
		t.Fatal(err)
	}

	for file, text := range map[string]string{
		cert: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})),
		key:  string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: encoded})),
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return cert, key
}

// All forms of the https option give equivalent listeners, and a listener on the command line replaces those in the
// file.
func TestHTTPSOptionFormsAreEquivalent(t *testing.T) {
	cert, key := writeKeyPair(t)
	ini := filepath.Join(t.TempDir(), "node.ini")
	text := "[uwsgi]\nhttps = :1," + cert + "," + key + "\nhttps-socket = :2," + cert + "," + key + ",HIGH,!" + cert +
		"\nhttps2 = addr=:3,cert=" + cert + ",key=" + key + ",spdy=1,clientca=" + cert + "\nhttp-to-https = :4,2\n" +
		"sni = a.example " + cert + "," + key + "\nsni-regexp = ^b " + cert + "," + key + ",HIGH,!" + cert + "\n"
	if err := os.WriteFile(ini, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}

	want := []gateway.ListenerConfig{
		{Addr: ":1", Where: ini + ":2", TLS: &gateway.TLS{Cert: cert, Key: key}},
		{Addr: ":2", Where: ini + ":3", TLS: &gateway.TLS{Cert: cert, Key: key, Ciphers: "HIGH", ClientCA: "!" + cert}},
		{Addr: ":3", Where: ini + ":4", TLS: &gateway.TLS{Cert: cert, Key: key, ClientCA: cert}},
		{Addr: ":4", Where: ini + ":5", ToHTTPS: true, HTTPSPort: "2"},
	}

	cfg, err := Load(ini, nil, func(string) (string, bool) { return "", false })
	if err != nil || !reflect.DeepEqual(cfg.Gateway.Listen, want) {
		t.Errorf("Load = %+v, %v, want %+v", cfg.Gateway.Listen, err, want)
	}

	named := []gateway.SNI{
		{Name: "a.example", Where: ini + ":6", TLS: gateway.TLS{Cert: cert, Key: key}},
		{Name: "^b", Regexp: true, Where: ini + ":7", TLS: gateway.TLS{Cert: cert, Key: key, Ciphers: "HIGH", ClientCA: "!" + cert}},
	}

	if !reflect.DeepEqual(cfg.Gateway.SNI, named) {
		t.Errorf("SNI %+v, want %+v", cfg.Gateway.SNI, named)
	}
	cfg, err = Load(ini, []string{"--http-socket", ":9"}, func(string) (string, bool) { return "", false })
	if err != nil || len(cfg.Gateway.Listen) != 1 || cfg.Gateway.Listen[0].TLS != nil {
		t.Errorf("Load with another address = %+v, %v", cfg.Gateway.Listen, err)
	}
}

func TestShadowedClientCAIsReported(t *testing.T) {
	cert, key := writeKeyPair(t)
	other, _ := writeKeyPair(t)
	sites := t.TempDir()
	own := filepath.Join(sites, "dir.x.test.ca")
	if err := os.Symlink(cert, own); err != nil {
		t.Fatal(err)
	}

	files := strings.NewReplacer("PAIR", cert+","+key, "CA", cert, "OTHER", other, "SITES", sites, "OWN", own)
	for _, tt := range []struct{ first, second, listenerCA, want string }{
		{"sni = *.x.test PAIR", "sni = late.x.test PAIR,,!CA", "", "error"},
		{"sni = a.test PAIR", "sni = A.test PAIR,,!CA", "", "error"},
		{"sni = a.test PAIR", "sni = a.test. PAIR,,!CA", "", "error"},
		{"sni = a.test. PAIR,,CA", "sni = a.test PAIR,,!CA", "", "error"},
		{"sni = *.x.test PAIR,,!OTHER", "sni = *.x.test. PAIR,,!CA", "", "error"},
		{"sni-regexp = test$ PAIR", "sni = a.test PAIR,,CA", "", "error"},
		{"sni-regexp = ^a PAIR", "sni-regexp = ^a PAIR,,!CA", "", "error"},
		{"sni = *.x.test PAIR,,OTHER", "sni = late.x.test PAIR", "!CA", "error"},
		{"sni = *.x.test PAIR", "sni-dir = SITES", "", "error"},
		{"sni = dir.x.test PAIR,,OWN", "sni-dir = SITES", "!CA", "error"},

		{"sni-regexp = ^a PAIR", "sni-regexp = test$ PAIR,,!CA", "", "notice"},
		{"sni-regexp = ^a PAIR", "sni = *.x.test PAIR,,!CA", "", "notice"},
		{"sni = *.x.test PAIR", "sni-regexp = ^a PAIR,,!CA", "", "notice"},

		{"sni = a.test PAIR", "sni-regexp = ^a PAIR,,!CA", "", ""},
		{"sni = *.x.test PAIR,,!OTHER", "sni-regexp = .* PAIR", "!CA", ""},
		{"sni = *.x.test PAIR,,!OWN", "sni = late.x.test PAIR,,!CA", "", ""},
		{"sni = *.x.test PAIR", "sni-dir = SITES", "!CA", ""},
		{"sni = late.x.test PAIR,,!CA", "sni = *.x.test PAIR", "", ""},
		{"sni = public.x.test PAIR", "sni = *.x.test PAIR,,!CA", "", ""},
		{"sni = *.x.test PAIR", "sni = *.a.x.test PAIR,,!CA", "", ""},
		{"sni = *.x.test PAIR", "sni = late.x.test PAIR", "", ""},
		{"sni = *.x.test PAIR", "sni = late.x.test PAIR,,!CA", "!CA", ""},
		{"sni = b.test PAIR", "sni-regexp = ^a PAIR,,!CA", "", ""},
		{"sni = dir.x.test PAIR,,!OWN", "sni-dir = SITES", "", ""},
		{"sni = *.y.test PAIR", "sni-dir = SITES", "", ""},
	} {
		text := tt.first + "\n" + tt.second + "\nhttps = :1,PAIR,," + tt.listenerCA
		c, err := loadInDir(t, files.Replace(text), nil)
		var got, message string
		if err != nil {
			got = "error"
			message = err.Error()
		} else if message = strings.Join(c.Notices, "\n"); strings.Contains(message, "client CA") {
			got = "notice"
		}

		namesBoth := strings.Contains(message, "node.ini:2") && strings.Contains(message, "node.ini:3")
		if got != tt.want || (got != "" && !namesBoth) {
			t.Errorf("%q: got %q (%s), want %q with both lines", text, got, message, tt.want)
		}
	}
}

func TestRequiredClientCAWithoutFileIsRejected(t *testing.T) {
	cert, key := writeKeyPair(t)
	files := strings.NewReplacer("CERT", cert, "KEY", key)
	for _, text := range []string{
		"https = :1,CERT,KEY,,!$(CA)",
		"https = :1,,,,!$(CA)\nacme = a.example.org",
		"https-socket = :1,CERT,KEY,HIGH,!$(CA)",
		"https2 = addr=:1,cert=CERT,key=KEY,clientca=!$(CA)",
		"https = :1,CERT,KEY\nsni = a.test CERT,KEY,,!$(CA)",
		"https = :1,CERT,KEY\nsni-regexp = ^a CERT,KEY,,!$(CA)",
	} {
		_, err := loadInDir(t, files.Replace(text), []string{"CA="})
		if err == nil || !strings.Contains(err.Error(), "no client CA file follows") {
			t.Errorf("%q: got %v, want an error about the missing file name", text, err)
		}
	}
}
