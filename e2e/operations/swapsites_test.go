//go:build integration

package operations

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/acmetest"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
)

// siteClient makes a new TLS connection to addr for each request, and resumes sessions.
type siteClient struct {
	t         *testing.T
	addr      string
	transport *http.Transport
}

func newSiteClient(t *testing.T, addr, name string, roots *x509.CertPool) siteClient {
	config := &tls.Config{ServerName: name, RootCAs: roots, ClientSessionCache: tls.NewLRUClientSessionCache(1)}
	return siteClient{t, addr, &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
}

func (c siteClient) get(path string) (body string, resumed bool, err error) {
	resp, err := (&http.Client{Transport: c.transport}).Get("https://" + c.addr + path)
	if err != nil {
		return "", false, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return string(text), resp.TLS.DidResume, err
}

func (c siteClient) expectBody(path, want string) (resumed bool) {
	c.t.Helper()
	body, resumed, err := c.get(path)
	if err != nil || body != want {
		c.t.Fatalf("GET %s = %q, %v; want %q", path, body, err, want)
	}
	return resumed
}

func (c siteClient) expectNoCertificate() {
	c.t.Helper()
	if _, resumed, err := c.get("/"); err == nil || !strings.Contains(err.Error(), "tls: ") {
		c.t.Fatalf("the handshake returned %v (resumed: %t), want a TLS error", err, resumed)
	}
}

// writeSite creates the directory site in dir, with the file page.
func writeSite(t *testing.T, dir string) (site string) {
	site = filepath.Join(dir, "site")
	if err := os.Mkdir(site, 0o700); err != nil {
		t.Fatal(err)
	}
	harness.WriteFile(t, filepath.Join(site, "page"), "page")
	return site
}

// With chdir, certificate files are relative to the first working directory, and static directories to the second.
func TestSwapAddsAndRemovesSNICertificate(t *testing.T) {
	t.Parallel()
	addr := testenv.FreeAddr(t)
	base := "[cohort]\nchdir = site\nhttps = " + addr + ",default.crt,default.key\nstatic-map = /=.\n"
	c := harness.NewCluster(t, 1, base, nil)
	p := c.Nodes[0]
	p.HTTP = "" // a listener on the command line would replace those of the file
	site := writeSite(t, c.Dir)
	testenv.WriteSelfSigned(t, filepath.Join(c.Dir, "default"))
	a := newSiteClient(t, addr, "a.test", testenv.WriteSelfSigned(t, filepath.Join(site, "a.test")))
	b := newSiteClient(t, addr, "b.test", testenv.WriteSelfSigned(t, filepath.Join(site, "b.test")))
	c.StartAll()
	harness.WaitUntil(t, "the node is ready", func() bool { return strings.Contains(p.Log.String(), "node ready") })

	const (
		siteA = "sni = a.test site/a.test.crt,site/a.test.key\n"
		siteB = "sni-regexp = ^b site/b.test.crt,site/b.test.key\n"
	)
	p.ReloadWith(base+siteA, "swap")
	a.expectBody("/a.test.key", "Not Found")

	harness.WriteFile(t, c.File, base+siteB+"route-run = nosuch:\n")
	c.ExpectCommand(1, "nothing was changed", "reload", "--data", p.Data)
	a.expectBody("/page", "page")
	b.expectNoCertificate()

	p.ReloadWith(base+siteB+siteA, "swap")
	b.expectBody("/page", "page")
	if !a.expectBody("/page", "page") {
		t.Error("a new site has invalidated the session tickets")
	}

	p.ReloadWith(base+siteB, "swap")
	a.expectNoCertificate()
	b.expectBody("/page", "page")

	// The first client CA, a change beside it, and its removal.
	const verified = "sni = c.test default.crt,default.key,,!default.crt\n"
	p.ReloadWith(base+siteB+verified, "exec")
	b.expectBody("/page", "page")
	p.ReloadWith(base+siteB+verified+siteA, "exec")
	p.ReloadWith(base+siteB+verified+siteA+"static-index = page\n", "swap")
	a.expectBody("/", "page")
	p.ReloadWith(base+siteB+siteA, "exec")
	p.ReloadWith(base+"http-to-https = "+testenv.FreeAddr(t)+"\n", "exec")
}

func TestSwapAddsSiteWhileStreamsContinue(t *testing.T) {
	t.Parallel()
	const (
		added        = "added.example.org"
		downloadSize = 64 << 20 // more than the socket buffers hold
	)
	app := startStreamingApp(t)
	c := acmetest.NewCluster(t, acmetest.Name, time.Hour)
	site := writeSite(t, c.Dir)
	harness.WriteFile(t, filepath.Join(site, "large"), "")
	if err := os.Truncate(filepath.Join(site, "large"), downloadSize); err != nil {
		t.Fatal(err)
	}

	base := strings.Replace(c.INI, "route-run = break:403\n", "static-map = /download=site/large\n", 1)
	harness.WriteFile(t, c.File, base+app.option)
	c.StartAll()
	first := c.AwaitCertificate(acmetest.Name, nil)
	c.WaitReady()

	var streams, downloads []*http.Response
	var sockets []io.ReadWriter
	for _, p := range c.Nodes {
		url := "http://" + p.HTTP
		streams = append(streams, httpcheck.OpenResponse(t, url+"/events", 200))
		downloads = append(downloads, httpcheck.OpenResponse(t, url+"/download", 200))
		sockets = append(sockets, httpcheck.OpenResponse(t, url+"/socket", 101, "Connection", "Upgrade", "Upgrade", "websocket").Body.(io.ReadWriter))
	}

	rollOut := func(ini string) {
		t.Helper()
		harness.WriteFile(t, c.File, ini)
		out, code := c.Cohort("reload", "--all", "--json", "--data", c.Nodes[0].Data, "--settle", "1s")
		if code != 0 || strings.Count(out, `"method": "swap"`) != 3 {
			t.Fatalf("the rollout exited with %d, want three swaps:\n%s", code, out)
		}
	}

	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "backend") }))
	defer backend.Close()
	withSite := base + app.option + "acme = " + added + "\nstatic-map = /assets=site\nmount = /api=" + backend.URL + "\n"
	rollOut(withSite)
	leaf := c.AwaitCertificate(added, nil)
	for _, p := range c.Nodes {
		client := newSiteClient(t, c.HTTPS[p], added, c.Roots)
		client.expectBody("/assets/page", "page")
		client.expectBody("/api/", "backend")
		if s, err := p.Status(); err != nil || len(s.Certificates) != 2 || len(s.Upstreams) != 2 {
			t.Errorf("%s has the certificates %+v and the upstreams %+v, %v; want two of each", p.Name, s.Certificates, s.Upstreams, err)
		}
	}

	client := newSiteClient(t, c.HTTPS[c.Nodes[0]], added, c.Roots)
	client.expectBody("/assets/page", "page")
	rollOut(base + app.option)
	client.expectNoCertificate()

	rollOut(withSite)
	c.ExpectCertificate("after the name has returned", leaf)
	c.ExpectCertificate("after three swaps", first)
	c.ExpectOrders(2)

	for i := range c.Nodes {
		fmt.Fprint(sockets[i], "x")
		if echo, err := io.ReadAll(io.LimitReader(sockets[i], 1)); string(echo) != "x" {
			t.Errorf("the WebSocket returned %q, %v; want x", echo, err)
		}
		if size, err := io.Copy(io.Discard, downloads[i].Body); err != nil || size != downloadSize {
			t.Errorf("the download has %d bytes, %v; want %d", size, err, downloadSize)
		}
	}
	app.finish(t, streams...)
}
