//go:build integration

package e2e

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// startUWSGIApp starts a real uWSGI whose application responds with name. The returned function signals it and waits
// for it to exit.
func startUWSGIApp(t *testing.T, log *logBuffer, name string, args ...string) (stop func(syscall.Signal)) {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "app.sh"), fmt.Appendf(nil, "#!/bin/sh\nprintf 'Status: 200 OK\\r\\n\\r\\n%s'\n", name), 0o700); err != nil {
		t.Fatal(err)
	}

	cmd := exec.Command(testenv.RequireProgram(t, "uwsgi"), append([]string{"--plugin", "cgi", "--cgi", "app.sh", "--master", "--die-on-term", "--socket", testenv.FreeAddr(t)}, args...)...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // no Pdeathsig: it fires when the parent thread exits, and some tests terminate threads
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	ended := sync.OnceFunc(func() { cmd.Wait() })
	t.Cleanup(func() { syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL); ended() })
	return func(s syscall.Signal) {
		pid := cmd.Process.Pid
		if s == syscall.SIGKILL {
			pid = -pid // also kill its workers
		}
		syscall.Kill(pid, s)
		ended()
	}
}

// truncatedResponse is what getForHost returns when a response body is incomplete.
const truncatedResponse = "truncated response"

// getForHost returns the body of a GET request with the given Host header, or "" if the request fails or the status is
// not 200.
func getForHost(addr, host string) string {
	req, err := http.NewRequest(http.MethodGet, "http://"+addr+"/", nil)
	if err != nil {
		return ""
	}

	req.Host = host
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return ""
	}
	defer res.Body.Close()

	text, err := io.ReadAll(res.Body)
	switch {
	case res.StatusCode != http.StatusOK:
		return ""
	case err != nil:
		return truncatedResponse
	}
	return string(text)
}

// TestUWSGISubscribersShareRequests subscribes real uWSGI instances to a node, which balances the requests for their
// host. No request may fail while subscribers are killed or stopped, or while the node reloads.
func TestUWSGISubscribersShareRequests(t *testing.T) {
	t.Parallel()
	router, log := testenv.FreeAddr(t), &logBuffer{}
	c := newTestCluster(t, 1, "[uwsgi]\nhttp-subscription-server = "+router+"\nhttp-subscription-fallback-key = shop.org\n", nil)
	c.startAll()
	n := c.nodes[0]
	waitFor(t, n.log, "the node listens", func() bool { return strings.Contains(n.log.tail(1<<20), "listening for subscriptions") })

	if got := getForHost(n.http, "shop.org"); got != "" {
		t.Errorf("response without subscribers = %q, want a failure", got)
	}
	subscribe := "server=" + router + ",key=shop.org,modifier1=9"
	startUWSGIApp(t, log, "a", "--subscribe2", subscribe)
	stopB := startUWSGIApp(t, log, "b", "--subscribe2", subscribe)
	stopC := startUWSGIApp(t, log, "c", "--subscribe2", subscribe)
	seen := map[string]bool{}
	waitFor(t, log, "all three subscribers respond", func() bool {
		seen[getForHost(n.http, "shop.org:8080")] = true
		return seen["a"] && seen["b"] && seen["c"]
	})

	if got := getForHost(n.http, "nobody.org"); got == "" {
		t.Error("the fallback subscribers do not serve unknown hosts")
	}

	var good, bad, half atomic.Int64
	done := make(chan struct{})
	var clients sync.WaitGroup
	for range 4 {
		clients.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}

				switch getForHost(n.http, "shop.org") {
				case "":
					bad.Add(1)
				case truncatedResponse: // a response that has started cannot be retried
					half.Add(1)
				default:
					good.Add(1)
				}
			}
		})
	}

	stopB(syscall.SIGKILL)
	stopC(syscall.SIGTERM)
	waitFor(t, n.log, "the stopped instance unsubscribes", func() bool { return strings.Contains(n.log.tail(1<<20), "unsubscribed=true") })

	for _, command := range []string{"reload", "upgrade"} {
		if out, err := exec.Command(binary, command, "--data", n.data).CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", command, err, out)
		}
	}

	after := good.Load()
	waitFor(t, n.log, "requests succeed after the upgrade", func() bool { return good.Load() > after+20 })
	close(done)
	clients.Wait()
	if bad.Load() > 0 || half.Load() > 8 { // at most one request per client for each of the two stopped instances
		t.Errorf("%d requests failed, %d were truncated, %d succeeded", bad.Load(), half.Load(), good.Load())
	}
	t.Logf("%d requests", good.Load())
}

// TestUnsignedSubscriptionIsRejected checks that a subscriber without the private key for a host receives none of its
// requests.
func TestUnsignedSubscriptionIsRejected(t *testing.T) {
	t.Parallel()
	router, log, dir := testenv.FreeAddr(t), &logBuffer{}, t.TempDir()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}

	public, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	if err != nil {
		t.Fatal(err)
	}

	private := filepath.Join(dir, "private")
	writeFile(t, private, string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})))
	writeFile(t, filepath.Join(dir, "shop.org.pem"), string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public})))
	c := newTestCluster(t, 1, "[uwsgi]\nhttp-subscription-server = "+router+"\nsubscriptions-sign-check = SHA1:"+dir+"\n", nil)
	c.startAll()
	n := c.nodes[0]
	waitFor(t, n.log, "the node listens", func() bool { return strings.Contains(n.log.tail(1<<20), "listening for subscriptions") })
	startUWSGIApp(t, log, "thief", "--subscribe2", "server="+router+",key=shop.org,modifier1=9")
	waitFor(t, n.log, "the unsigned subscription is rejected", func() bool { return strings.Contains(n.log.tail(1<<20), "packet has no signature") })
	startUWSGIApp(t, log, "owner", "--subscribe-to", router+":shop.org,9,SHA1:"+private)
	waitFor(t, log, "the signed subscriber responds", func() bool { return getForHost(n.http, "shop.org") == "owner" })

	for range 20 {
		if got := getForHost(n.http, "shop.org"); got != "owner" {
			t.Fatalf("response = %q, want owner", got)
		}
	}
}

// TestNodeSubscribesToUWSGIRouter checks that a node subscribes to a real uWSGI router and unsubscribes on shutdown.
func TestNodeSubscribesToUWSGIRouter(t *testing.T) {
	t.Parallel()
	web, router, log := testenv.FreeAddr(t), testenv.FreeAddr(t), &logBuffer{}
	peer := exec.Command(testenv.RequireProgram(t, "uwsgi"), "--plugin", "http", "--http", web, "--http-subscription-server", router, "--master", "--die-on-term")
	peer.Stdout, peer.Stderr = log, log
	peer.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := peer.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { syscall.Kill(-peer.Process.Pid, syscall.SIGKILL); peer.Wait() }()
	waitFor(t, log, "uWSGI listens", func() bool { return strings.Contains(log.tail(1<<20), "spawned uWSGI http 1") })

	ini := "[uwsgi]\nsocket = " + testenv.FreeAddr(t) + "\nsubscribe-to = " + router + ":shop.org\nroute-run = addheader:Content-Length: 4\nroute-run = send:node\nroute-run = break:\n"
	c := newTestCluster(t, 1, ini, nil)
	c.nodes[0].http = "" // --http-socket would override the socket option
	c.startAll()
	waitFor(t, log, "uWSGI forwards requests", func() bool { return getForHost(web, "shop.org") != "" })
	c.nodes[0].stop()
	waitFor(t, log, "uWSGI receives the unsubscription", func() bool { return strings.Contains(log.tail(1<<20), "marking") })
}
