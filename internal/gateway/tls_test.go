//go:build integration

package gateway

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/router"
)

// testCA is a directory that holds ca.crt, ca.key and the certificates signed with them.
type testCA string

func newTestCA(t *testing.T) testCA {
	t.Helper()
	a := testCA(t.TempDir())
	a.openssl(t, "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2", "-subj", "/CN=Test CA",
		"-keyout", a.file("ca.key"), "-out", a.file("ca.crt"))
	return a
}

func (a testCA) file(name string) string { return filepath.Join(string(a), name) }

func (a testCA) openssl(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command(testenv.RequireProgram(t, "openssl"), args...).CombinedOutput()
	if err != nil {
		t.Fatalf("openssl %q: %v\n%s", args, err, out)
	}
	return string(out)
}

// sign creates NAME.crt and NAME.key for a subject.
func (a testCA) sign(t *testing.T, name, subject string) {
	t.Helper()
	must(t, os.WriteFile(a.file("ext"), []byte("subjectAltName=DNS:localhost,IP:127.0.0.1\n"), 0o600))
	a.openssl(t, "req", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-utf8", "-multivalue-rdn", "-subj", subject,
		"-keyout", a.file(name+".key"), "-out", a.file("csr"))
	a.openssl(t, "x509", "-req", "-in", a.file("csr"), "-CA", a.file("ca.crt"), "-CAkey", a.file("ca.key"), "-days", "2", "-extfile", a.file("ext"),
		"-out", a.file(name+".crt"))
}

// listen returns a TLS listener configuration that uses the certificate NAME.
func (a testCA) listen(name, ciphers, clientCA string) ListenerConfig {
	return ListenerConfig{Addr: "127.0.0.1:0", Where: "app.ini:2", TLS: &TLS{Cert: a.file(name + ".crt"), Key: a.file(name + ".key"), Ciphers: ciphers, ClientCA: clientCA}}
}

// client returns a client configuration that trusts the CA. It offers HTTP/2 unless other protocols are given.
func (a testCA) client(t *testing.T, protocols ...string) *tls.Config {
	t.Helper()
	text, err := os.ReadFile(a.file("ca.crt"))
	must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(text)
	if protocols == nil {
		protocols = []string{"h2"}
	}
	return &tls.Config{RootCAs: roots, ServerName: "localhost", NextProtos: protocols}
}

// tlsRules returns a router that responds with the TLS variables of the request.
func tlsRules(t *testing.T) *router.Router {
	t.Helper()
	all := []router.Rule{
		{Chain: "route", Kind: router.KindMatch, Test: "^/no", Action: "break:403 Not Today", Where: "app.ini:1"},
		{Chain: "route", Kind: router.KindRun, Action: "send:${HTTPS} ${REQUEST_SCHEME} ${SERVER_PROTOCOL} ${HTTPS_DN}", Where: "app.ini:2"},
	}
	site, err := router.New(all, router.Config{}, router.Builtins(), discardLog)
	must(t, err)
	return site
}

// curl runs curl and returns its output, followed by the status and HTTP version.
func (a testCA) curl(t *testing.T, args ...string) string {
	t.Helper()
	args = append([]string{"-sS", "-m", "60", "--cacert", a.file("ca.crt"), "-w", " [%{http_code} %{http_version}]"}, args...)
	out, _ := exec.Command(testenv.RequireProgram(t, "curl"), args...).CombinedOutput() // failures show in the output
	return strings.TrimSpace(string(out))
}

func TestHTTPSNegotiatesVersionsAndClientCerts(t *testing.T) {
	a := newTestCA(t)
	a.sign(t, "server", "/CN=localhost")
	a.sign(t, "client", `/C=DE/O=A\/B+OU=x/CN=Zoë/emailAddress=a@b/UID=u1/DC=z`)
	open, optional, wants := a.listen("server", "", ""), a.listen("server", "HIGH:!aNULL", a.file("ca.crt")), a.listen("server", "", "!"+a.file("ca.crt"))
	weak := a.listen("server", "ECDHE-ECDSA-AES256-GCM-SHA384", "")
	g, _ := start(t, Config{Listen: []ListenerConfig{open, optional, wants, weak}}, tlsRules(t))
	at := func(i int) string {
		return "https://" + strings.Replace(g.Addrs()[i].String(), "127.0.0.1", "localhost", 1) + "/"
	}

	mine := []string{"--cert", a.file("client.crt"), "--key", a.file("client.key")}
	// The expected subject DN, as OpenSSL formats it.
	_, dn, _ := strings.Cut(strings.TrimSpace(a.openssl(t, "x509", "-in", a.file("client.crt"), "-noout", "-subject", "-nameopt", "compat")), "subject=")
	dn = strings.TrimSpace(dn)

	for _, tt := range []struct {
		where int
		args  []string
		want  string
	}{
		{0, []string{"--http2"}, "on https HTTP/2.0 [200 2]"},
		{0, []string{"--http1.1"}, "on https HTTP/1.1 [200 1.1]"},
		{0, []string{"--http1.0"}, "on https HTTP/1.0 [200 1]"},
		{0, []string{"--tls-max", "1.2"}, "on https HTTP/2.0 [200 2]"},
		{0, append([]string{"--http2"}, mine...), "on https HTTP/2.0 [200 2]"}, // this listener requests no client certificate
		{1, append([]string{"--http2"}, mine...), "on https HTTP/2.0 " + dn + " [200 2]"},
		{1, append([]string{"--http1.1"}, mine...), "on https HTTP/1.1 " + dn + " [200 1.1]"},
		{1, nil, "on https HTTP/2.0 [200 2]"},
		{2, mine, "on https HTTP/2.0 " + dn + " [200 2]"},
		{3, []string{"--tls-max", "1.2"}, "on https HTTP/2.0 [200 2]"},
	} {
		if got := strings.Join(strings.Fields(a.curl(t, append(tt.args, at(tt.where))...)), " "); got != tt.want {
			t.Errorf("address %d %q: %q, want %q", tt.where, tt.args, got, tt.want)
		}
	}

	for what, args := range map[string][]string{
		"without a certificate":  {at(2)},
		"with TLS 1.1":           {"--tlsv1.1", "--tls-max", "1.1", "--ciphers", "DEFAULT:@SECLEVEL=0", at(0)},
		"with a disabled cipher": {"--tls-max", "1.2", "--ciphers", "ECDHE-ECDSA-AES128-GCM-SHA256", at(3)},
	} {
		if got := a.curl(t, args...); !strings.Contains(got, "[000") {
			t.Errorf("%s: %q, want no response", what, got)
		}
	}

	if got := a.curl(t, "-i", "--http1.1", at(0)+"no"); !strings.HasPrefix(got, "HTTP/1.1 403 Not Today\r\n") {
		t.Errorf("a phrase: %q", got)
	}
	if got := a.curl(t, "-i", "--http2", at(0)+"no"); !strings.HasPrefix(got, "HTTP/2 403") || strings.Contains(strings.ToLower(got), "connection:") {
		t.Errorf("a status in HTTP/2: %q", got)
	}
	if got := a.curl(t, strings.Replace(at(0), "https:", "http:", 1)); !strings.Contains(got, "only HTTPS") || !strings.Contains(got, "[400") {
		t.Errorf("http to an https address: %q", got)
	}
}

// With ExportCert, the client certificate is available as HTTPS_CC.
func TestClientCertificateIsExportedAsVariable(t *testing.T) {
	a := newTestCA(t)
	a.sign(t, "server", "/CN=localhost")
	a.sign(t, "client", "/CN=some one")
	site, err := router.New([]router.Rule{{Chain: "route", Kind: router.KindRun, Action: "send:${HTTPS_CC}", Where: "app.ini:1"}}, router.Config{ExportCert: true}, router.Builtins(), discardLog)
	must(t, err)
	_, addr := start(t, Config{Listen: []ListenerConfig{a.listen("server", "", a.file("ca.crt"))}}, site)
	want, err := os.ReadFile(a.file("client.crt"))
	must(t, err)
	got := a.curl(t, "--cert", a.file("client.crt"), "--key", a.file("client.key"), strings.Replace("https://"+addr+"/", "127.0.0.1", "localhost", 1))
	if !strings.Contains(got, strings.TrimSpace(string(want))) {
		t.Errorf("HTTPS_CC is %q, want %q", got, want)
	}
}

func TestCheckReportsTLSErrors(t *testing.T) {
	a := newTestCA(t)
	a.sign(t, "server", "/CN=localhost")
	a.sign(t, "other", "/CN=other")
	past := a.selfSigned(t, "past", time.Now().Add(-time.Hour))
	good := TLS{Cert: a.file("server.crt"), Key: a.file("server.key")}

	for name, tt := range map[string]struct {
		tls  TLS
		want string // %s stands for the CA directory
	}{
		"good":                     {good, ""},
		"no certificate":           {TLS{Cert: a.file("none"), Key: good.Key}, "app.ini:2: cannot read certificate or key: open %s/none: no such file or directory"},
		"no key":                   {TLS{Cert: good.Cert, Key: a.file("none")}, "app.ini:2: cannot read certificate or key: open %s/none: no such file or directory"},
		"wrong key":                {TLS{Cert: good.Cert, Key: a.file("other.key")}, "app.ini:2: private key %s/other.key does not match certificate %s/server.crt"},
		"expired":                  {past, ""},
		"no PEM":                   {TLS{Cert: a.file("ext"), Key: good.Key}, "app.ini:2: certificate %s/ext, key %s/server.key: tls: failed to find any PEM data in certificate input"},
		"unsafe cipher":            {TLS{Cert: good.Cert, Key: good.Key, Ciphers: "RC4-MD5"}, `app.ini:2: ciphers: "RC4-MD5" is unsupported or insecure`},
		"excludes a secure cipher": {TLS{Cert: good.Cert, Key: good.Key, Ciphers: "HIGH:!AES128"}, `app.ini:2: ciphers: "!AES128" is unsupported or insecure`},
		"missing client CA file":   {TLS{Cert: good.Cert, Key: good.Key, ClientCA: "!" + a.file("none")}, "app.ini:2: cannot read client CA file: open %s/none: no such file"},
		"empty client CA file":     {TLS{Cert: good.Cert, Key: good.Key, ClientCA: a.file("ext")}, "app.ini:2: client CA file %s/ext contains no certificates"},
	} {
		err := Config{Listen: []ListenerConfig{{Addr: "127.0.0.1:0", Where: "app.ini:2", TLS: &tt.tls}}}.Check()
		want := strings.ReplaceAll(tt.want, "%s", string(a))
		if got := fmt.Sprint(err); (want == "") != (err == nil) || !strings.Contains(got, want) {
			t.Errorf("%s: Check = %v, want %s", name, err, want)
		}
	}
}

// An expired certificate is reported, but the gateway still starts and serves it.
func TestExpiredCertificateIsReportedButServed(t *testing.T) {
	a := newTestCA(t)
	past := a.selfSigned(t, "past", time.Now().Add(-time.Hour))
	cfg := Config{Listen: []ListenerConfig{{Addr: "127.0.0.1:0", Where: "app.ini:2", TLS: &past}}}
	if err, want := cfg.CheckCertValidity(), fmt.Sprintf("app.ini:2: certificate %s expired on ", past.Cert); err == nil || !strings.HasPrefix(err.Error(), want) {
		t.Errorf("CheckCertValidity = %v, want %s", err, want)
	}
	_, addr := start(t, cfg, routerWith(t, "return:200"))
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	defer client.CloseIdleConnections()
	if r, err := client.Get("https://" + addr); err != nil || r.StatusCode != http.StatusOK {
		t.Errorf("client that skips verification got %v, %v", r, err)
	}
}

// selfSigned creates a self-signed certificate with the given expiry. Unlike the openssl command, it accepts a time in
// the past.
func (a testCA) selfSigned(t *testing.T, name string, until time.Time) TLS {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	c := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: until.Add(-time.Hour), NotAfter: until, DNSNames: []string{"localhost"}}
	der, err := x509.CreateCertificate(rand.Reader, c, c, &key.PublicKey, key)
	must(t, err)
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	must(t, err)
	files := TLS{Cert: a.file(name + ".crt"), Key: a.file(name + ".key")}
	must(t, os.WriteFile(files.Cert, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
	must(t, os.WriteFile(files.Key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret}), 0o600))
	return files
}

// A replaced certificate is served without a restart, but only once its key matches.
func TestChangedCertificateIsReloaded(t *testing.T) {
	a := newTestCA(t)
	a.sign(t, "server", "/CN=first")
	a.sign(t, "next", "/CN=second")
	_, addr := start(t, Config{Listen: []ListenerConfig{a.listen("server", "", "")}}, routerWith(t))

	served := func() string {
		c, err := tls.Dial("tcp", addr, a.client(t))
		must(t, err)
		defer c.Close()
		return c.ConnectionState().PeerCertificates[0].Subject.CommonName
	}

	exchange := func(kind string) {
		text, err := os.ReadFile(a.file("next" + kind))
		must(t, err)
		must(t, os.WriteFile(a.file("new"), text, 0o600))
		must(t, os.Rename(a.file("new"), a.file("server"+kind)))
	}

	if got := served(); got != "first" {
		t.Fatalf("%q is served, want first", got)
	}
	exchange(".crt")

	// A reloader keeps its configuration when the key does not match.
	c, err := newCertReloader(TLS{Cert: a.file("next.crt"), Key: a.file("next.key")}, discardLog)
	must(t, err)
	c.Key, c.checked, c.versions = a.file("server.key"), time.Time{}, nil
	if kept := c.current(); kept != c.config || kept == nil || c.failure == "" {
		t.Errorf("current = %p with a mismatched key, want the previous configuration", kept)
	}
	if got := served(); got != "first" {
		t.Errorf("%q is served before its key was installed, want first", got)
	}

	exchange(".key")
	for end := time.Now().Add(10 * time.Second); served() != "second"; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the new certificate is not served")
		}
	}
}

func TestCertificateWithSameSizeAndModificationTimeIsReloaded(t *testing.T) {
	a := newTestCA(t)
	install := func(name string) {
		a.sign(t, name, "/CN="+name)
		for _, kind := range []string{".crt", ".key"} {
			must(t, os.Truncate(a.file(name+kind), 8192))
			must(t, os.Chtimes(a.file(name+kind), time.Time{}, time.Unix(1, 0)))
			must(t, os.Rename(a.file(name+kind), a.file("server"+kind)))
		}
	}

	install("first")
	c, err := newCertReloader(TLS{Cert: a.file("server.crt"), Key: a.file("server.key")}, discardLog)
	must(t, err)

	install("second")
	c.checked = time.Time{}
	config := c.current()
	if got := config.Certificates[0].Leaf.Subject.CommonName; got != "second" {
		t.Errorf("%q is served, want second", got)
	}
}

// A failed load is retried even if size and mtime are unchanged, as they are after fixing permissions or the clock.
func TestFailedCertificateLoadIsRetried(t *testing.T) {
	a := newTestCA(t)
	a.sign(t, "server", "/CN=localhost")
	key, err := os.ReadFile(a.file("server.key"))
	must(t, err)
	lastHour := time.Now().Add(-time.Hour)
	put := func(text []byte) {
		must(t, os.WriteFile(a.file("server.key"), text, 0o600))
		must(t, os.Chtimes(a.file("server.key"), lastHour, lastHour))
	}

	must(t, os.Chtimes(a.file("server.crt"), lastHour, lastHour))
	log := new(logBuffer)
	files := TLS{Cert: a.file("server.crt"), Key: a.file("server.key")}
	old, err := newCertReloader(files, log.logger())
	must(t, err)
	first := old.config
	put(bytes.Repeat([]byte("x"), len(key)))
	young, err := newCertReloader(files, log.logger())
	if err == nil {
		t.Fatal("an invalid key was accepted")
	}

	reload := func(c *certReloader) *tls.Config {
		c.checked = time.Time{}
		return c.current()
	}

	for range 3 {
		if reload(old) != first || reload(young) != nil {
			t.Error("an invalid key was accepted")
		}
	}

	if n := strings.Count(log.String(), "failed to reload"); n != 1 {
		t.Errorf("reload failure was logged %d times, want 1: %s", n, log)
	}
	put(key)
	if got := reload(old); got == first || reload(young) == nil {
		t.Error("repaired files were not loaded")
	}
}

// The header timeout also closes a connection that never starts the TLS handshake.
func TestStalledTLSHandshakeTimesOut(t *testing.T) {
	a := newTestCA(t)
	a.sign(t, "server", "/CN=localhost")
	g, addr := start(t, Config{Listen: []ListenerConfig{a.listen("server", "", "")}, HeaderTimeout: 50 * time.Millisecond}, routerWith(t))
	c, err := net.Dial("tcp", addr)
	must(t, err)
	defer c.Close()

	c.SetDeadline(time.Now().Add(10 * time.Second))
	if got, err := io.ReadAll(c); err != nil || len(got) > 0 {
		t.Errorf("a silent client reads %q, %v, want EOF", got, err)
	}

	for end := time.Now().Add(10 * time.Second); g.Stats().Connections > 0; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("the connection was not closed")
		}
	}
}

// Clients get the certificate for their server name. They cannot use another name's connection to reach a site that
// requires a client certificate.
func TestSNISelectsCertificateAndRejectsMisdirectedRequests(t *testing.T) {
	a := newTestCA(t)
	for _, name := range []string{"server", "shop", "wild", "many", "staff"} {
		a.sign(t, name, "/CN="+name)
	}
	cfg := Config{Listen: []ListenerConfig{a.listen("server", "", "")}}
	for name, cert := range map[string]string{"shop.example": "shop", "*.example.org": "wild", "staff.example": "staff"} {
		cfg.SNI = append(cfg.SNI, SNI{Name: name, TLS: *a.listen(cert, "", "").TLS})
	}

	cfg.SNI = append(cfg.SNI, SNI{Name: "^many[0-9]+\\.", Regexp: true, TLS: *a.listen("many", "", "").TLS})
	for i := range cfg.SNI {
		if cfg.SNI[i].Name == "staff.example" {
			cfg.SNI[i].TLS.ClientCA = "!" + a.file("ca.crt")
		}
	}

	must(t, cfg.Check())
	_, addr := start(t, cfg, routerWith(t, "return:299"))
	mine, err := tls.LoadX509KeyPair(a.file("server.crt"), a.file("server.key"))
	must(t, err)

	visit := func(name, host string) (certificate, status string) {
		c, err := tls.Dial("tcp", addr, &tls.Config{ServerName: name, InsecureSkipVerify: true, Certificates: []tls.Certificate{mine}})
		must(t, err)
		defer c.Close()
		fmt.Fprintf(c, "GET / HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", host)
		all, err := io.ReadAll(c)
		must(t, err)
		return c.ConnectionState().PeerCertificates[0].Subject.CommonName, string(all[:12])
	}

	for _, tt := range []struct{ name, host, certificate, status string }{
		{"", "x", "server", "HTTP/1.1 299"},
		{"other.example", "x", "server", "HTTP/1.1 299"},
		{"SHOP.example", "x", "shop", "HTTP/1.1 299"},
		{"a.example.org", "x", "wild", "HTTP/1.1 299"},
		{"a.b.example.org", "x", "server", "HTTP/1.1 299"},
		{"many12.example", "x", "many", "HTTP/1.1 299"},
		{"staff.example", "staff.example:443", "staff", "HTTP/1.1 299"},
		{"shop.example", "staff.example", "shop", "HTTP/1.1 421"},
		{"", "Staff.Example.:443", "server", "HTTP/1.1 421"},
		{"staff.example", "shop.example", "staff", "HTTP/1.1 421"},
	} {
		if certificate, status := visit(tt.name, tt.host); certificate != tt.certificate || status != tt.status {
			t.Errorf("SNI %q, Host %q: certificate %s, %s; want %s, %s", tt.name, tt.host, certificate, status, tt.certificate, tt.status)
		}
	}

	for _, s := range []SNI{{Name: ""}, {Name: "a b"}, {Name: "a.*.b"}, {Name: "(", Regexp: true}, {Name: "x", TLS: TLS{Cert: "none", Key: "none"}}} {
		if s.TLS.Cert == "" {
			s.TLS = cfg.SNI[0].TLS
		}
		if (Config{SNI: []SNI{s}}).Check() == nil {
			t.Errorf("Check accepted invalid %+v", s)
		}
	}
}

// served connects with the given server name and requests host. It returns the common name of the server certificate
// and the response status.
func (a testCA) served(t *testing.T, addr, name, host string, mine ...tls.Certificate) (certificate, status string) {
	t.Helper()
	c, err := tls.Dial("tcp", addr, &tls.Config{ServerName: name, InsecureSkipVerify: true, Certificates: mine})
	must(t, err)
	defer c.Close()
	fmt.Fprintf(c, "GET / HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", host)
	all, err := io.ReadAll(c)
	if err != nil {
		return c.ConnectionState().PeerCertificates[0].Subject.CommonName, "rejected"
	}
	return c.ConnectionState().PeerCertificates[0].Subject.CommonName, string(all[9:12])
}

// A certificate in sni-dir is served as soon as its files exist, and a server name cannot escape the directory.
func TestSNIDirLoadsCertificatesOnDemand(t *testing.T) {
	a := newTestCA(t)
	for _, name := range []string{"server", "shop.example", "late.example"} {
		a.sign(t, name, "/CN="+name)
	}
	dir := a.file("sites")
	must(t, os.Mkdir(dir, 0o700))

	put := func(file, as string) {
		text, err := os.ReadFile(a.file(file))
		must(t, err)
		must(t, os.WriteFile(filepath.Join(dir, as), text, 0o600))
	}

	put("shop.example.crt", "shop.example.crt")
	put("shop.example.key", "shop.example.key")
	cfg := Config{Listen: []ListenerConfig{a.listen("server", "", "")}, SNIDir: SNIDir{Path: dir, Where: "app.ini:3"}}
	must(t, cfg.Check())
	_, addr := start(t, cfg, routerWith(t, "return:299"))

	want := func(name, certificate string) {
		t.Helper()
		if got, status := a.served(t, addr, name, "x"); got != certificate || status != "299" {
			t.Errorf("SNI %q: got certificate %s and status %s, want %s", name, got, status, certificate)
		}
	}

	want("shop.example", "shop.example")
	want("SHOP.example", "shop.example")
	for _, name := range []string{"", "late.example", "../server", "..", ".hidden", "a.shop.example", strings.Repeat("a", 250) + ".example"} {
		want(name, "server")
	}

	put("late.example.crt", "late.example.crt")
	want("late.example", "server") // the key is still missing
	put("shop.example.key", "late.example.key")
	want("late.example", "server") // the key does not match

	put("late.example.key", "late.example.key")
	for end := time.Now().Add(10 * time.Second); ; time.Sleep(20 * time.Millisecond) { // files are checked once per second
		if got, _ := a.served(t, addr, "late.example", "x"); got == "late.example" {
			break
		}
		if time.Now().After(end) {
			t.Fatal("the new certificate is not served")
		}
	}

	must(t, os.Remove(filepath.Join(dir, "shop.example.crt")))
	want("shop.example", "server")
	for _, invalid := range []SNIDir{{Path: a.file("none")}, {Path: a.file("server.crt")}, {Path: dir, Ciphers: "RC4"}} {
		if (Config{SNIDir: invalid}).Check() == nil {
			t.Errorf("Check accepted invalid %+v", invalid)
		}
	}
}

// A client certificate that one site's CA accepts does not give access to a site with a different CA.
func TestClientCAOfOneNameDoesNotAdmitToAnother(t *testing.T) {
	a, other := newTestCA(t), newTestCA(t)
	a.sign(t, "server", "/CN=server")
	a.sign(t, "mine", "/CN=mine")
	other.sign(t, "theirs", "/CN=theirs")
	dir := a.file("sites")
	must(t, os.Mkdir(dir, 0o700))
	for from, to := range map[string]string{a.file("server.crt"): "guests.example.crt", a.file("server.key"): "guests.example.key", other.file("ca.crt"): "guests.example.ca"} {
		must(t, os.Symlink(from, filepath.Join(dir, to)))
	}

	cfg := Config{Listen: []ListenerConfig{a.listen("server", "", "!"+a.file("ca.crt"))}, SNIDir: SNIDir{Path: dir}}
	_, addr := start(t, cfg, routerWith(t, "return:299"))
	mine, err := tls.LoadX509KeyPair(a.file("mine.crt"), a.file("mine.key"))
	must(t, err)
	theirs, err := tls.LoadX509KeyPair(other.file("theirs.crt"), other.file("theirs.key"))
	must(t, err)

	for _, tt := range []struct {
		clientCert tls.Certificate
		name, host string
		want       string
	}{
		{mine, "main.example", "main.example", "299"},
		{mine, "", "main.example", "299"},
		{theirs, "guests.example", "guests.example", "299"},
		{theirs, "guests.example", "main.example", "421"},
		{mine, "main.example", "guests.example", "421"},
		{mine, "guests.example", "guests.example", "rejected"},
		{tls.Certificate{}, "guests.example", "guests.example", "rejected"},
	} {
		if _, got := a.served(t, addr, tt.name, tt.host, tt.clientCert); got != tt.want {
			t.Errorf("SNI %q, Host %q: %s, want %s", tt.name, tt.host, got, tt.want)
		}
	}
}
