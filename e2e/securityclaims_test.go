//go:build integration

package e2e

import (
	"crypto/tls"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jcmturner/gokrb5/v8/keytab"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
)

const securityClaimsConfig = `[cohort]
http-socket = ${http}
https = ${https},${dir}/cert,${dir}/https-key
sni = private.test ${dir}/cert,${dir}/sni-key,,!${dir}/cert
api = ${api},${dir}/cert,${dir}/api-key
api-token = read:$(READER)
for-readline = ${dir}/lines
api-token = use:%(_)
endfor =
app-socket = ${dir}/app
stats = ${stats}
stats-http = true
http-metrics = ${metrics}
cluster-old-secret-file = ${dir}/old-secret
socket = ${uwsgi}
subscribe2 = server=${router},key=a.test,sign=SHA1:${dir}/sign-key
static-map = /f=${dir}
route = ^/kerberos spnego:HTTP@localhost,keytab=${dir}/keytab
route = ^/jwt jwt:iss=i,aud=a,jwks=http://${router}/keys?key=hunter2
attach-daemon2 = name=printer,cmd=sh ${dir}/printer
`

// TestSecurityClaimsHoldOnARealNode checks that the protections in SECURITY.md, whose details are tested in their
// packages, are connected to the configuration file and the binary.
func TestSecurityClaimsHoldOnARealNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	secretFiles := writeSecretFiles(t, dir)
	writeFile(t, dir+"/printer", `printf 'reader=%s other=%s \033[2J\n' "$READER" "$OTHER"; exec sleep 779`)
	values := map[string]string{"dir": dir}
	for name := range strings.FieldsSeq("http https api stats metrics uwsgi router") {
		values[name] = testenv.FreeAddr(t)
	}

	c := newTestCluster(t, 1, os.Expand(securityClaimsConfig, func(name string) string { return values[name] }), nil)
	n := c.nodes[0]
	n.http = "" // the option would replace the listeners of the file
	n.wrapper = []string{"env", "READER=" + strings.Repeat("hunter3", 5), "OTHER=visible"}
	c.startAll()
	c.awaitReady()

	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}}
	get := func(listener, host, path string) int {
		scheme := "http://"
		if listener == "https" || listener == "api" {
			scheme = "https://"
		}
		req, _ := http.NewRequest("GET", scheme+values[listener]+path, nil)
		req.Host = host
		resp, err := client.Do(req)
		if err != nil {
			return 0
		}
		defer resp.Body.Close()
		io.Copy(io.Discard, resp.Body)
		return resp.StatusCode
	}
	waitUntil(t, "a public file is served", func() bool { return get("https", "a.test", "/f/cert") == 200 })

	for _, name := range secretFiles {
		if got := get("http", "a.test", "/f/"+name); got != 404 {
			t.Errorf("GET of the file %s = %d, want 404", name, got)
		}
	}

	for listener := range strings.FieldsSeq("http https api stats metrics") {
		if got := get(listener, "a:1:2", "/livez"); got != 400 {
			t.Errorf("malformed Host on %s = %d, want 400", listener, got)
		}
	}

	if got := get("https", "PRIVATE.test.:1", "/f/cert"); got != 421 {
		t.Errorf("site that requires a client certificate = %d, want 421", got)
	}

	for path, want := range map[string]os.FileMode{n.data: 0o700, filepath.Join(n.data, api.SocketName): 0o600, dir + "/app": 0o660} {
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != want {
			t.Errorf("%s: %+v, %v, want mode %v", path, info, err, want)
		}
	}

	var output string
	waitUntil(t, "the daemon prints its environment", func() bool {
		output, _ = c.cohort("logs", "printer", "--data", n.data)
		return strings.Contains(output, "reader=")
	})
	if !strings.Contains(output, `reader= other=visible \u001b[2J`) {
		t.Errorf("cohort logs = %q, want no secret variable and an escaped control character", output)
	}

	waitUntil(t, "the failed download of the key set is logged", func() bool { return strings.Contains(n.log.String(), "/keys?") })
	status, _ := c.cohort("status", "--json", "--data", n.data)
	if text := status + n.log.String(); !strings.Contains(status, "/keys?***") || strings.Contains(text, "hunter") {
		t.Errorf("want a redacted URL and no secret in the status and the log:\n%s", text)
	}
}

// writeSecretFiles writes the certificate and the secrets of securityClaimsConfig, and returns the names of the secrets.
func writeSecretFiles(t *testing.T, dir string) (names []string) {
	t.Helper()
	text := func(data []byte, err error) string {
		if err != nil {
			t.Fatal(err)
		}
		return string(data)
	}

	server := httptest.NewTLSServer(nil)
	server.Close()
	certFile, keyFile := writeKeyPair(t, server.TLS.Certificates[0])
	writeFile(t, dir+"/cert", text(os.ReadFile(certFile)))
	key := text(os.ReadFile(keyFile))

	keys := keytab.New()
	if err := keys.AddEntry("HTTP/localhost", "TEST.LOCAL", "of the service", time.Now(), 1, 18); err != nil {
		t.Fatal(err)
	}

	for name, content := range map[string]string{
		"https-key": key, "sni-key": key, "api-key": key, "sign-key": key, "keytab": text(keys.Marshal()),
		"lines": strings.Repeat("hunter4", 5), "old-secret": strings.Repeat("fedcba9876543210", 4),
	} {
		writeFile(t, filepath.Join(dir, name), content)
		names = append(names, name)
	}
	return names
}
