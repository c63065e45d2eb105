//go:build integration

package e2e

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
)

const acmeName = "shop.example.org"

// acmeCluster is three nodes and their own ACME authority, pebble. Every name resolves to two relays, which pass the
// authority's HTTP-01 and TLS-ALPN-01 connections to the node that route selects.
type acmeCluster struct {
	*testCluster
	ini       string
	https     map[*nodeProcess]string
	authority logBuffer
	roots     *x509.CertPool                           // of the issued certificates
	route     atomic.Pointer[func(secure bool) string] // returns an address, or "" to close the connection
}

// newACMECluster starts the authority, and prepares nodes that deny every request.
func newACMECluster(t *testing.T, names string, lifetime time.Duration) *acmeCluster {
	t.Helper()
	pebble, dnsServer := testenv.RequireProgram(t, "pebble"), testenv.RequireProgram(t, "pebble-challtestsrv")
	c := &acmeCluster{testCluster: newTestCluster(t, 3, "", nil), https: map[*nodeProcess]string{}, roots: x509.NewCertPool()}
	for _, p := range c.nodes {
		c.https[p] = testenv.FreeAddr(t)
		p.args = []string{"--https", c.https[p]}
	}

	c.routeTo(func(secure bool) string { return c.address(c.nodes[0], secure) })
	directory, management, dns := testenv.FreeAddr(t), testenv.FreeAddr(t), testenv.FreeAddr(t)
	trusted := c.writeSelfSigned("pebble")
	writeFile(t, filepath.Join(c.dir, "pebble.json"), fmt.Sprintf(`{"pebble": {"listenAddress": %q, "managementListenAddress": %q,
		"certificate": "pebble.crt", "privateKey": "pebble.key", "httpPort": %d, "tlsPort": %d, "certificateValidityPeriod": %d}}`,
		directory, management, c.relay(false), c.relay(true), int(lifetime.Seconds())))

	dnsManagement := testenv.FreeAddr(t)
	for _, cmd := range []*exec.Cmd{
		exec.Command(dnsServer, "-dns01", dns, "-management", dnsManagement, "-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="),
		exec.Command(pebble, "-config", "pebble.json", "-dnsserver", dns),
	} {
		cmd.Dir, cmd.Stdout, cmd.Stderr = c.dir, &c.authority, &c.authority
		cmd.Env = append(os.Environ(), "PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0", "PEBBLE_AUTHZREUSE=0")
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of the authority:\n%s", c.authority.tail(6000))
		}
	})

	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: trusted}, DisableKeepAlives: true}}
	waitUntil(t, "the authority responds", func() bool {
		for _, addr := range []string{dns, directory} {
			conn, err := net.Dial("tcp", addr)
			if err != nil {
				return false
			}
			conn.Close()
		}

		resp, err := client.Get("https://" + management + "/roots/0")
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		root, _ := io.ReadAll(resp.Body)
		return c.roots.AppendCertsFromPEM(root)
	})

	c.ini = fmt.Sprintf("[cohort]\nacme = %s\nacme-ca = https://%s/dir\nacme-ca-root = pebble.crt\nroute-run = break:403\n", names, directory)
	writeFile(t, c.file, c.ini)
	return c
}

// writeSelfSigned writes NAME.crt and NAME.key, which are valid for NAME and 127.0.0.1.
func (c *acmeCluster) writeSelfSigned(name string) *x509.CertPool {
	return testenv.WriteSelfSigned(c.t, filepath.Join(c.dir, name))
}

func (c *acmeCluster) routeTo(route func(secure bool) string) { c.route.Store(&route) }

func (c *acmeCluster) address(p *nodeProcess, secure bool) string {
	if secure {
		return c.https[p]
	}
	return p.http
}

// relay starts a relay and returns its port.
func (c *acmeCluster) relay(secure bool) int {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { l.Close() })

	go func() {
		for in, err := l.Accept(); err == nil; in, err = l.Accept() {
			go func(in net.Conn) {
				defer in.Close()
				addr := (*c.route.Load())(secure)
				out, err := net.Dial("tcp", addr)
				for end := time.Now().Add(10 * time.Second); err != nil && addr != "" && time.Now().Before(end); {
					time.Sleep(50 * time.Millisecond) // the node may still be starting
					out, err = net.Dial("tcp", addr)
				}
				if err != nil {
					return
				}

				go func() {
					_, _ = io.Copy(out, in)
					out.Close()
				}()
				_, _ = io.Copy(in, out)
			}(in)
		}
	}()
	return l.Addr().(*net.TCPAddr).Port
}

// withoutHTTP removes the plain listeners, so that the nodes use only TLS-ALPN-01.
func (c *acmeCluster) withoutHTTP() {
	for _, p := range c.nodes {
		p.http = ""
	}
}

func (c *acmeCluster) expectOrders(want int) {
	c.t.Helper()
	if got := strings.Count(c.authority.String(), "Added order"); got != want {
		c.t.Fatalf("the authority has received %d orders, want %d", got, want)
	}
}

// awaitOrder returns the node that has begun to order, and one that has not.
func (c *acmeCluster) awaitOrder() (ordering, other *nodeProcess) {
	waitUntil(c.t, "a node orders", func() bool {
		for _, p := range c.nodes {
			if strings.Contains(p.log.String(), "ordering a certificate") {
				ordering = p
			} else {
				other = p
			}
		}
		return ordering != nil
	})
	return ordering, other
}

// served returns the certificate that a node serves for a name, or nil if it serves none that roots verify.
func (c *acmeCluster) served(p *nodeProcess, name string, roots *x509.CertPool) *x509.Certificate {
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: 20 * time.Second}, "tcp", c.https[p], &tls.Config{ServerName: name, RootCAs: roots})
	if err != nil {
		time.Sleep(100 * time.Millisecond) // the callers poll, and handshakes are expensive
		return nil
	}
	defer conn.Close()
	return conn.ConnectionState().PeerCertificates[0]
}

// awaitCertificate waits until all running nodes serve the same certificate for a name, other than old.
func (c *acmeCluster) awaitCertificate(name string, old *x509.Certificate) (leaf *x509.Certificate) {
	c.t.Helper()
	waitUntil(c.t, "all nodes serve the same certificate for "+name, func() bool {
		leaf = nil
		for _, p := range c.nodes {
			if !p.running() {
				continue
			}
			got := c.served(p, name, c.roots)
			if got == nil || got.Equal(old) || leaf != nil && !got.Equal(leaf) {
				time.Sleep(100 * time.Millisecond)
				return false
			}
			leaf = got
		}
		return leaf != nil
	})
	return leaf
}

func (c *acmeCluster) expectCertificate(when string, want *x509.Certificate) {
	c.t.Helper()
	if got := c.awaitCertificate(want.DNSNames[0], nil); !got.Equal(want) {
		c.t.Fatalf("%s, the nodes serve certificate %x, want %x", when, got.SerialNumber, want.SerialNumber)
	}
}

func (c *acmeCluster) killAll() {
	for _, p := range c.nodes {
		if p.running() {
			p.kill()
		}
	}
}

func (c *acmeCluster) remove(path string) {
	if err := os.RemoveAll(path); err != nil {
		c.t.Fatal(err)
	}
}

// expectNoClearKey searches the files below path for a PEM key, and for the public key of leaf, which is part of every
// DER encoding of its private key.
func (c *acmeCluster) expectNoClearKey(path string, leaf *x509.Certificate) {
	c.t.Helper()
	public, hasStore := leaf.RawSubjectPublicKeyInfo[len(leaf.RawSubjectPublicKeyInfo)-32:], false
	err := filepath.WalkDir(path, func(file string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return nil // a running node may replace a file
		}
		b, _ := os.ReadFile(file)
		if bytes.Contains(b, []byte("PRIVATE KEY")) || bytes.Contains(b, public) {
			c.t.Errorf("%s contains a key in clear", file)
		}
		hasStore = hasStore || bytes.Contains(b, []byte("/certificate/"+leaf.DNSNames[0]))
		return nil
	})
	if err != nil || !hasStore {
		c.t.Errorf("the search did not find the certificate store in %s: %v", path, err)
	}
}

func TestACMEOrdersOncePerNameAndSurvivesRestore(t *testing.T) {
	t.Parallel()
	names := []string{acmeName, "www.example.org"}
	c := newACMECluster(t, strings.Join(names, ","), time.Hour)
	fileRoots := c.writeSelfSigned("files.example.org")
	writeFile(t, c.file, c.ini+"sni = files.example.org files.example.org.crt,files.example.org.key\n")
	c.startAll()
	leaves := []*x509.Certificate{c.awaitCertificate(names[0], nil), c.awaitCertificate(names[1], nil)}
	c.awaitReady()
	c.expectOrders(2)

	n1, backup := c.nodes[0], filepath.Join(c.dir, "backup.tar")
	if c.served(n1, "files.example.org", fileRoots) == nil {
		t.Error("the certificate file of the sni option is not served")
	}
	if out, _ := c.cohort("status", "--data", n1.data); !strings.Contains(out, leaves[1].NotAfter.UTC().Format(time.RFC3339)) {
		t.Errorf("the status lacks the expiry %v:\n%s", leaves[1].NotAfter, out)
	}
	c.expectCommand(0, "", "backup", backup, "--data", n1.data)

	for _, path := range []string{backup, n1.data, c.nodes[1].data, c.nodes[2].data} {
		c.expectNoClearKey(path, leaves[0])
	}

	restore := func() {
		c.killAll()
		for _, p := range c.nodes {
			c.remove(p.data)
		}
		c.expectCommand(0, "restored", "restore", backup, "--data", n1.data)

		n1.start()
		waitUntil(t, "the restored node leads", func() bool { return c.leader("cache") == n1 })
		c.nodes[1].start()
		c.nodes[2].start()
	}

	restore()
	for _, leaf := range leaves {
		c.expectCertificate("after a restore", leaf)
	}
	c.expectOrders(2)

	writeFile(t, filepath.Join(c.dir, "secret"), strings.Repeat("fedcba9876543210", 4))
	restore()
	for i, name := range names {
		c.awaitCertificate(name, leaves[i])
	}
	c.expectOrders(4)
}

// The authority reaches only a node that did not order, whose rules deny or redirect every request.
func TestACMEAnotherNodeAnswersChallenge(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ name, challenge string }{{"tls", "tls-alpn-01"}, {"deny", "http-01"}, {"redirect", "http-01"}} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			c := newACMECluster(t, acmeName, time.Hour)
			plain := map[*nodeProcess]string{}
			for _, p := range c.nodes {
				if plain[p] = p.http; tt.name == "redirect" {
					p.args = append(p.args, "--http-to-https", p.http)
				}
			}

			if tt.name != "deny" {
				c.withoutHTTP()
			}
			var other *nodeProcess
			chosen := make(chan struct{})

			c.routeTo(func(secure bool) string {
				<-chosen
				switch {
				case secure != (tt.name == "tls"):
					return ""
				case secure:
					return c.https[other]
				}
				return plain[other]
			})

			c.startAll()
			_, other = c.awaitOrder()
			close(chosen)
			c.awaitCertificate(acmeName, nil)
			if log := other.log.String(); !strings.Contains(log, "type="+tt.challenge) || strings.Contains(log, "certificate obtained") {
				t.Errorf("%s must answer the %s challenge of another node", other.name, tt.challenge)
			}
			if want, ok := map[string]int{"deny": 403, "redirect": 301}[tt.name]; ok {
				r, _ := http.NewRequest(http.MethodGet, "http://"+plain[other]+"/.well-known/acme-challenge/unknown", nil)
				r.Host, r.Close = acmeName, true
				resp, err := http.DefaultTransport.RoundTrip(r)
				if err != nil {
					t.Fatal(err)
				}
				if resp.Body.Close(); resp.StatusCode != want {
					t.Errorf("an unknown token gets status %d, want %d", resp.StatusCode, want)
				}
			}
		})
	}
}

func TestACMERenewalReachesAllNodesWithoutReload(t *testing.T) {
	t.Parallel()
	c := newACMECluster(t, acmeName, 45*time.Second)
	writeFile(t, c.file, c.ini+"acme-email = ops@example.org\n")
	c.startAll()
	first := c.awaitCertificate(acmeName, nil)
	second := c.awaitCertificate(acmeName, first)
	if age := second.NotBefore.Sub(first.NotBefore); age < 25*time.Second {
		t.Errorf("the certificate was renewed after %v, before the last third of its lifetime", age)
	}
	if first.PublicKey.(*ecdsa.PublicKey).Equal(second.PublicKey) {
		t.Error("the renewed certificate has the same key")
	}
}

func TestACMEAnotherNodeFinishesAfterOrderingNodeDies(t *testing.T) {
	t.Parallel()
	c := newACMECluster(t, acmeName, time.Hour)
	var survivor *nodeProcess
	var validating atomic.Bool
	killed := make(chan struct{})

	c.routeTo(func(secure bool) string {
		validating.Store(true)
		<-killed
		return c.address(survivor, secure)
	})

	c.startAll()
	c.awaitReady()
	ordering, survivor := c.awaitOrder()
	waitUntil(t, "the authority validates the challenge", validating.Load)

	ordering.kill()
	close(killed)
	c.awaitCertificate(acmeName, nil)
	if strings.Contains(ordering.log.String(), "certificate obtained") {
		t.Error("the first order was complete before the node was killed")
	}
}

func TestACMECertificateSurvivesRotationAndRestartWithoutQuorum(t *testing.T) {
	t.Parallel()
	c := newACMECluster(t, acmeName, time.Hour)
	c.startAll()
	leaf := c.awaitCertificate(acmeName, nil)
	c.awaitReady()

	old, next := strings.Repeat("0123456789abcdef", 4), strings.Repeat("fedcba9876543210", 4)
	for round, secrets := range [][2]string{{old, next}, {next, old}, {next, ""}} {
		ini := c.ini
		if secrets[1] != "" {
			ini += "cluster-old-secret-file = old-secret\n"
		}
		writeFile(t, filepath.Join(c.dir, "secret"), secrets[0])
		writeFile(t, filepath.Join(c.dir, "old-secret"), secrets[1])
		writeFile(t, c.file, ini)

		for _, p := range c.nodes {
			p.signal(syscall.SIGHUP)
			waitUntil(t, "the reload completes", func() bool {
				s, err := p.status()
				return err == nil && s.Upgrade != nil && s.Upgrade.Count == round+1 && s.Upgrade.Ready
			})
			if got := c.served(p, acmeName, c.roots); !leaf.Equal(got) {
				t.Fatalf("%s does not serve the certificate after round %d", p.name, round+1)
			}
		}
		c.awaitReady()
	}

	c.killAll()
	c.nodes[0].start()
	c.expectCertificate("after a restart without a quorum", leaf)

	for _, p := range c.nodes[1:] { // these can get the certificate only from the replicated store
		c.remove(filepath.Join(p.data, "certificates"))
		p.start()
	}
	c.expectCertificate("after the rotation", leaf)
	c.expectOrders(1)
}

func TestACMEFailedOrderIsHealthProblemUntilRetrySucceeds(t *testing.T) {
	t.Parallel()
	c := newACMECluster(t, acmeName, time.Hour)
	c.withoutHTTP()
	c.routeTo(func(bool) string { return "" })
	c.startAll()

	hasProblem := func(p *nodeProcess, quote string) bool {
		s, err := p.status()
		return err != nil && quote == "" || slices.ContainsFunc(s.Health.Problems, func(p api.Problem) bool {
			return p.Kind == "certificate-missing" && p.Subject == acmeName && strings.Contains(p.Cause, quote)
		})
	}

	const quote = "for the tls-alpn-01 challenge" // pebble's words
	for _, p := range c.nodes {
		waitUntil(t, p.name+" quotes the authority", func() bool { return hasProblem(p, quote) })
	}
	if out, _ := c.cohort("status", "--data", c.nodes[0].data); !strings.Contains(out, "next order at") {
		t.Errorf("the status lacks the time of the next order:\n%s", out)
	}

	c.routeTo(func(bool) string { return c.https[c.nodes[0]] })
	c.awaitCertificate(acmeName, nil)
	waitUntil(t, "the problem is cleared", func() bool { return !hasProblem(c.nodes[0], "") })
}
