//go:build integration

// Package acmetest runs a cluster that obtains its certificates from Pebble, a real ACME server.
package acmetest

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// Name is the domain name for which the cluster orders a certificate.
const Name = "shop.example.org"

// Cluster is three nodes and their own ACME authority, pebble. Every name resolves to two relays, which pass the
// authority's HTTP-01 and TLS-ALPN-01 connections to the node that route selects.
type Cluster struct {
	*harness.Cluster
	INI       string
	HTTPS     map[*harness.Node]string
	authority harness.LogBuffer
	Roots     *x509.CertPool                           // of the issued certificates
	route     atomic.Pointer[func(secure bool) string] // returns an address, or "" to close the connection
}

// NewCluster starts the authority, and prepares nodes that deny every request.
func NewCluster(t *testing.T, names string, lifetime time.Duration) *Cluster {
	t.Helper()
	pebble, dnsServer := testenv.RequireProgram(t, "pebble"), testenv.RequireProgram(t, "pebble-challtestsrv")
	c := &Cluster{Cluster: harness.NewCluster(t, 3, "", nil), HTTPS: map[*harness.Node]string{}, Roots: x509.NewCertPool()}
	for _, p := range c.Nodes {
		c.HTTPS[p] = testenv.FreeAddr(t)
		p.Args = []string{"--https", c.HTTPS[p]}
	}

	c.RouteTo(func(secure bool) string { return c.Address(c.Nodes[0], secure) })
	directory, management, dns := testenv.FreeAddr(t), testenv.FreeAddr(t), testenv.FreeAddr(t)
	trusted := c.WriteSelfSigned("pebble")
	harness.WriteFile(t, filepath.Join(c.Dir, "pebble.json"), fmt.Sprintf(`{"pebble": {"listenAddress": %q, "managementListenAddress": %q,
		"certificate": "pebble.crt", "privateKey": "pebble.key", "httpPort": %d, "tlsPort": %d, "certificateValidityPeriod": %d}}`,
		directory, management, c.relay(false), c.relay(true), int(lifetime.Seconds())))

	dnsManagement := testenv.FreeAddr(t)
	for _, cmd := range []*exec.Cmd{
		exec.Command(dnsServer, "-dns01", dns, "-management", dnsManagement, "-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="),
		exec.Command(pebble, "-config", "pebble.json", "-dnsserver", dns),
	} {
		cmd.Dir, cmd.Stdout, cmd.Stderr = c.Dir, &c.authority, &c.authority
		cmd.Env = append(os.Environ(), "PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0", "PEBBLE_AUTHZREUSE=0")
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of the authority:\n%s", c.authority.Tail(6000))
		}
	})

	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: trusted}, DisableKeepAlives: true}}
	harness.WaitUntil(t, "the authority responds", func() bool {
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
		return c.Roots.AppendCertsFromPEM(root)
	})

	c.INI = fmt.Sprintf("[cohort]\nacme = %s\nacme-ca = https://%s/dir\nacme-ca-root = pebble.crt\nroute-run = break:403\n", names, directory)
	harness.WriteFile(t, c.File, c.INI)
	return c
}

// WriteSelfSigned writes NAME.crt and NAME.key, which are valid for NAME and 127.0.0.1.
func (c *Cluster) WriteSelfSigned(name string) *x509.CertPool {
	return testenv.WriteSelfSigned(c.T, filepath.Join(c.Dir, name))
}

// RouteTo selects the address that receives the authority's challenges. An empty address closes the connection.
func (c *Cluster) RouteTo(route func(secure bool) string) { c.route.Store(&route) }

// Address returns the HTTPS or HTTP address of p.
func (c *Cluster) Address(p *harness.Node, secure bool) string {
	if secure {
		return c.HTTPS[p]
	}
	return p.HTTP
}

// relay starts a relay and returns its port.
func (c *Cluster) relay(secure bool) int {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(func() { l.Close() })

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

// ExpectOrders checks how many orders the authority has received.
func (c *Cluster) ExpectOrders(want int) {
	c.T.Helper()
	if got := strings.Count(c.authority.String(), "Added order"); got != want {
		c.T.Fatalf("the authority has received %d orders, want %d", got, want)
	}
}

// AwaitOrder returns the node that has begun to order, and one that has not.
func (c *Cluster) AwaitOrder() (ordering, other *harness.Node) {
	harness.WaitUntil(c.T, "a node orders", func() bool {
		for _, p := range c.Nodes {
			if strings.Contains(p.Log.String(), "ordering a certificate") {
				ordering = p
			} else {
				other = p
			}
		}
		return ordering != nil
	})
	return ordering, other
}

// Served returns the certificate that a node serves for a name, or nil if it serves none that roots verify.
func (c *Cluster) Served(p *harness.Node, name string, roots *x509.CertPool) *x509.Certificate {
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: 20 * time.Second}, "tcp", c.HTTPS[p], &tls.Config{ServerName: name, RootCAs: roots})
	if err != nil {
		time.Sleep(100 * time.Millisecond) // the callers poll, and handshakes are expensive
		return nil
	}
	defer conn.Close()
	return conn.ConnectionState().PeerCertificates[0]
}

// AwaitCertificate waits until all running nodes serve the same certificate for a name, other than old.
func (c *Cluster) AwaitCertificate(name string, old *x509.Certificate) (leaf *x509.Certificate) {
	c.T.Helper()
	harness.WaitUntil(c.T, "all nodes serve the same certificate for "+name, func() bool {
		leaf = nil
		for _, p := range c.Nodes {
			if !p.Running() {
				continue
			}
			got := c.Served(p, name, c.Roots)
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

// ExpectCertificate checks that the nodes serve want. when labels a failure.
func (c *Cluster) ExpectCertificate(when string, want *x509.Certificate) {
	c.T.Helper()
	if got := c.AwaitCertificate(want.DNSNames[0], nil); !got.Equal(want) {
		c.T.Fatalf("%s, the nodes serve certificate %x, want %x", when, got.SerialNumber, want.SerialNumber)
	}
}

// Remove deletes a file or a directory tree.
func (c *Cluster) Remove(path string) {
	if err := os.RemoveAll(path); err != nil {
		c.T.Fatal(err)
	}
}
