//go:build integration

package gateway

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jcmturner/gokrb5/v8/keytab"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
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
stats-vars = true
http-to = http:${app}
http-metrics = ${metrics}
cluster-old-secret-file = ${dir}/old-secret
socket = ${uwsgi}
static-map = /f=${dir}
route = ^/kerberos spnego:HTTP@localhost,keytab=${dir}/keytab
route = ^/ldap ldapauth:L,url=ldaps://${router};basedn=dc=a;binddn=cn=a;bindpw_file=${dir}/ldap-password;cert=${dir}/cert;key=${dir}/ldap-key
route = ^/jwt jwt:iss=i,aud=a,jwks=http://${router}/keys?key=hunter2
attach-daemon2 = name=printer,cmd=sh ${dir}/printer
`

// TestSecurityClaimsHoldOnARealNode checks that the protections in SECURITY.md, whose details are tested in their
// packages, are connected to the configuration file and the binary.
func TestSecurityClaimsHoldOnARealNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	secretFiles := writeSecretFiles(t, dir)
	harness.WriteFile(t, dir+"/printer", `printf 'reader=%s other=%s \033[2J\n' "$READER" "$OTHER"; exec sleep 779`)
	values := map[string]string{"dir": dir}
	for name := range strings.FieldsSeq("http https api stats metrics uwsgi router") {
		values[name] = testenv.FreeAddr(t)
	}

	values["app"] = startClaimsUpstream(t, values["stats"])
	c := harness.NewCluster(t, 1, os.Expand(securityClaimsConfig, func(name string) string { return values[name] }), nil)
	n := c.Nodes[0]
	n.HTTP = "" // the option would replace the listeners of the file
	n.Wrapper = []string{"env", "READER=" + strings.Repeat("hunter3", 5), "OTHER=visible", "XDG_STATE_HOME=" + dir}
	c.StartAll()
	c.WaitReady()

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
	harness.WaitUntil(t, "a public file is served", func() bool { return get("https", "a.test", "/f/cert") == 200 })

	// Another node of the same user generates the secret after this one has started.
	if err := os.Mkdir(dir+"/cohort", 0o700); err != nil {
		t.Fatal(err)
	}
	harness.WriteFile(t, dir+"/cohort/cluster-secret", "generated")

	for _, name := range append(secretFiles, "cohort/cluster-secret") {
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

	for path, want := range map[string]os.FileMode{n.Data: 0o700, filepath.Join(n.Data, api.SocketName): 0o600, dir + "/app": 0o660} {
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != want {
			t.Errorf("%s: %+v, %v, want mode %v", path, info, err, want)
		}
	}

	var output string
	harness.WaitUntil(t, "the daemon prints its environment", func() bool {
		output, _ = c.Cohort("logs", "printer", "--data", n.Data)
		return strings.Contains(output, "reader=")
	})
	if !strings.Contains(output, `reader= other=visible \u001b[2J`) {
		t.Errorf("cohort logs = %q, want no secret variable and an escaped control character", output)
	}

	harness.WaitUntil(t, "the failed download of the key set is logged", func() bool { return strings.Contains(n.Log.String(), "/keys?") })
	status, _ := c.Cohort("status", "--json", "--data", n.Data)
	if text := status + n.Log.String(); !strings.Contains(status, "/keys?***") || strings.Contains(text, "hunter") {
		t.Errorf("want a redacted URL and no secret in the status and the log:\n%s", text)
	}

	t.Run("admin socket", func(t *testing.T) { checkAdminSocketPeer(t, n) })

	t.Run("excess bytes", func(t *testing.T) {
		for range 2 {
			if got := get("http", "a.test", "/excess"); got != 200 {
				t.Errorf("status %d, want 200", got)
			}
		}
		harness.WaitUntil(t, "the excess is logged", func() bool { return strings.Contains(n.Log.String(), "Unsolicited response") })
	})

	curl := func(t *testing.T, args ...string) string {
		out, err := exec.Command(testenv.RequireProgram(t, "curl"), append([]string{"-sSik", "--noproxy", "*"}, args...)...).CombinedOutput()
		if err != nil {
			t.Errorf("curl: %v: %s", err, out)
		}
		return string(out)
	}

	t.Run("stats-vars", func(t *testing.T) {
		stats := curl(t, "-b", "a=hunter5", "-H", "Authorization: Bearer hunter6", "http://"+values["http"]+"/stats?hunter7")
		if !strings.Contains(stats, "PATH_INFO=/stats") || strings.Contains(stats, "hunter") {
			t.Errorf("want the request's path and none of its secrets:\n%s", stats)
		}
	})

	t.Run("HTTP/2 trailers", func(t *testing.T) {
		for count, want := range map[int]string{1500: "HTTP/2 200", 10000: "HTTP/2 431"} {
			var names []string
			for i := range count {
				names = append(names, fmt.Sprintf("%x", i))
			}

			got := curl(t, "--http2", "-H", "Trailer: "+strings.Join(names, ","), "https://"+values["https"]+"/f/cert")
			if !strings.HasPrefix(got, want) {
				t.Errorf("%d trailers: %.10q, want %q", count, got, want)
			}
		}
	})
}

// startClaimsUpstream starts an application and returns its address. /stats returns the node's statistics while that
// request is in flight, and /excess sends two responses.
func startClaimsUpstream(t *testing.T, statsAddr string) string {
	mux := http.NewServeMux()
	mux.HandleFunc("/stats", func(w http.ResponseWriter, _ *http.Request) {
		resp, err := http.Get("http://" + statsAddr)
		if err != nil {
			t.Error(err)
			return
		}
		defer resp.Body.Close()
		io.Copy(w, resp.Body)
	})

	mux.HandleFunc("/excess", func(w http.ResponseWriter, _ *http.Request) {
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer conn.Close()

		io.WriteString(conn, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nokHTTP/1.1 418 Excess\r\nContent-Length: 0\r\n\r\n")
		io.Copy(io.Discard, conn)
	})

	app := httptest.NewServer(mux)
	t.Cleanup(app.Close)
	return app.Listener.Addr().String()
}

// checkAdminSocketPeer checks that another user is refused even if the file permissions allow the connection.
func checkAdminSocketPeer(t *testing.T, n *harness.Node) {
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "switching users requires root")
	}

	socket := filepath.Join(n.Data, api.SocketName)
	for path, mode := range map[string]os.FileMode{n.Data: 0o711, socket: 0o666} {
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}
	}

	data, err := os.Open(n.Data) // the other user cannot search the parent directories
	if err != nil {
		t.Fatal(err)
	}
	defer data.Close()

	// curl may report a connection that the node closes at once as one that failed.
	const client = `
import socket, sys
s = socket.socket(socket.AF_UNIX)
s.connect(sys.argv[1])
try:
    s.sendall(b"GET /v1/status HTTP/1.1\r\nHost: n\r\n\r\n")
    print(s.recv(12).decode(), end="")
except (BrokenPipeError, ConnectionResetError):
    pass
`

	for uid, want := range map[uint32]string{0: "HTTP/1.1 200", 54321: ""} {
		cmd := exec.Command(testenv.RequireProgram(t, "/usr/bin/python3"), "-I", "-c", client, "/proc/self/fd/3/"+api.SocketName)
		cmd.ExtraFiles = []*os.File{data}
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
		got, err := cmd.CombinedOutput()
		if string(got) != want || err != nil {
			t.Errorf("user %d: output %q, error %v; want a connection and the response %q", uid, got, err, want)
		}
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
	certFile, keyFile := harness.WriteKeyPair(t, server.TLS.Certificates[0])
	harness.WriteFile(t, dir+"/cert", text(os.ReadFile(certFile)))
	key := text(os.ReadFile(keyFile))

	keys := keytab.New()
	if err := keys.AddEntry("HTTP/localhost", "TEST.LOCAL", "of the service", time.Now(), 1, 18); err != nil {
		t.Fatal(err)
	}

	for name, content := range map[string]string{
		"https-key": key, "sni-key": key, "api-key": key, "keytab": text(keys.Marshal()),
		"ldap-key": key, "ldap-password": "hunter8",
		"lines": strings.Repeat("hunter4", 5), "old-secret": strings.Repeat("fedcba9876543210", 4),
	} {
		harness.WriteFile(t, filepath.Join(dir, name), content)
		names = append(names, name)
	}
	return names
}
