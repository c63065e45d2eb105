//go:build integration

package overload

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/volume"
)

const hungCertificatesConfig = `https = %s,VOLUME/main.crt,VOLUME/main.key
https = %s,VOLUME/main.crt,VOLUME/main.key,HIGH,!VOLUME/staff.crt
sni = named VOLUME/named.crt,VOLUME/named.key
sni-dir = VOLUME/sites`

// visitOverTLS makes a request on a new connection. It returns the name in the server's certificate and the status, or
// "rejected", or "hung".
func visitOverTLS(addr, name, host string, client []tls.Certificate) string {
	config := &tls.Config{ServerName: name, InsecureSkipVerify: true}
	if client != nil { // also if the server names another CA
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &client[0], nil }
	}
	transport := &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}

	request, _ := http.NewRequest(http.MethodGet, "https://"+addr+"/ping", nil) // the URL is valid
	request.Host = host
	response, err := (&http.Client{Transport: transport, Timeout: 10 * time.Second}).Do(request)
	switch {
	case os.IsTimeout(err):
		return "hung"
	case err != nil:
		return "rejected"
	}
	response.Body.Close()
	return fmt.Sprint(response.TLS.PeerCertificates[0].DNSNames[0], " ", response.StatusCode)
}

func TestHandshakesUseLastCertificatesOfHungVolume(t *testing.T) {
	t.Parallel()
	v := volume.Mount(t, volume.Killable)
	if err := os.Mkdir(v.Backing+"/sites", 0o755); err != nil {
		t.Fatal(err)
	}
	pairs := map[string][]tls.Certificate{}
	for name := range strings.FieldsSeq("main named staff guest sites/shop sites/guests sites/unseen") {
		path := v.Backing + "/" + name
		testenv.WriteSelfSigned(t, path)
		pair, err := tls.LoadX509KeyPair(path+".crt", path+".key")
		if err != nil {
			t.Fatal(err)
		}
		pairs[name] = []tls.Certificate{pair}
	}
	for _, name := range []string{"guests", "unseen"} {
		if err := os.Link(v.Backing+"/guest.crt", v.Backing+"/sites/"+name+".ca"); err != nil {
			t.Fatal(err)
		}
	}

	public, private := testenv.FreeAddr(t), testenv.FreeAddr(t)
	n := startVolumeNode(t, v, fmt.Sprintf(hungCertificatesConfig, public, private))
	expect := func(addr, name, host, client, want string) {
		t.Helper()
		if got := visitOverTLS(addr, name, host, pairs[client]); got != want {
			t.Fatalf("name %s, host %s, client %q: %s, want %s", name, host, client, got, want)
		}
	}
	expectKnownNames := func() {
		t.Helper()
		expect(public, "main", "main", "", "main 200")
		expect(public, "named", "named", "", "named 200")
		expect(public, "shop", "shop", "", "shop 200")
		expect(private, "main", "main", "staff", "main 200")
		expect(private, "main", "main", "", "rejected")
		expect(private, "named", "named", "", "rejected")
		expect(private, "guests", "guests", "guest", "guests 200")
		expect(private, "guests", "guests", "staff", "rejected")
		expect(private, "guests", "guests", "", "rejected")
		expect(private, "main", "guests", "staff", "main 421")
	}
	expectKnownNames()

	v.Hang()
	expectKnownNames()
	for i := range 300 {
		expect(public, fmt.Sprint("other", i), "main", "", "main 200")
	}
	expectKnownNames()
	expect(private, "unseen", "unseen", "staff", "rejected")
	expect(private, "main", "unseen", "staff", "main 421")
	n.expectThreads(gatePlaces + otherThreads)

	testenv.WriteSelfSigned(t, v.Backing+"/renewed")
	for _, ext := range []string{".crt", ".key"} {
		if err := os.Rename(v.Backing+"/renewed"+ext, v.Backing+"/main"+ext); err != nil {
			t.Fatal(err)
		}
	}
	v.Resume()
	harness.WaitUntil(t, "the new certificate is served", func() bool { return visitOverTLS(public, "main", "main", nil) == "renewed 200" })
	expect(private, "unseen", "unseen", "guest", "unseen 200")
}
