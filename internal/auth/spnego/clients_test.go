//go:build integration

package spnego

import (
	"io"
	"log/slog"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/testservers"
	"github.com/cohortd/cohort/router"
)

const aes256 = "aes256-cts-hmac-sha1-96"

// serve starts an HTTP server that runs the actions and then echoes the client's identity. It returns
// http://localhost:PORT.
func serve(t testing.TB, actions ...string) string {
	t.Helper()
	stack := auth.New(auth.Config{})
	t.Cleanup(func() { stack.Close() })
	var rules []router.Rule
	for _, action := range append(actions, "clearheaders:200 OK", "send:[${REMOTE_USER} ${AUTH_TYPE} ${HTTP_AUTHORIZATION}]", "break:") {
		rules = append(rules, router.Rule{Chain: "route", Kind: router.KindRun, Action: action, Where: "app.ini:1"})
	}

	site, err := router.Compile(rules, router.Builtins().With(Registry(stack, nil, nil)), slog.New(slog.NewTextHandler(io.Discard, nil)))
	if err != nil {
		t.Fatal(err)
	}
	s := httptest.NewServer(site)
	t.Cleanup(s.Close)
	return strings.Replace(s.URL, "127.0.0.1", "localhost", 1)
}

// strictClientScript is a Python GSS-API client that reports success only if the security context completes. Its
// arguments are the URL, the service, the mechanism (for SPNEGO followed by the mechanisms to negotiate in order, such
// as spnego+ntlm+krb5), and the requested flags.
const strictClientScript = `
import base64, http.client, sys, urllib.parse
import gssapi
from gssapi.raw import RequirementFlag as F

url, service, mechs, flags = urllib.parse.urlsplit(sys.argv[1]), sys.argv[2], sys.argv[3].split("+"), sys.argv[4:]
known = {"spnego": "1.3.6.1.5.5.2", "krb5": "1.2.840.113554.1.2.2", "ntlm": "1.3.6.1.4.1.311.2.2.10"}
mechs = [gssapi.OID.from_int_seq(known[m]) for m in mechs]
creds = None
if len(mechs) > 1:
    creds = gssapi.raw.acquire_cred(None, mechs=mechs, usage="initiate").creds
    gssapi.raw.set_neg_mechs(creds, mechs[1:])
    creds = gssapi.Credentials(base=creds)
wanted = [getattr(F, f) for f in flags]
ctx = gssapi.SecurityContext(name=gssapi.Name(service, gssapi.NameType.hostbased_service), mech=mechs[0], creds=creds, flags=wanted, usage="initiate")
conn, token = http.client.HTTPConnection(url.netloc), ctx.step()
for leg in range(5):
    conn.request("GET", url.path or "/", headers={"Authorization": "Negotiate " + base64.b64encode(token).decode()})
    answer = conn.getresponse()
    said, body = answer.getheader("WWW-Authenticate", ""), answer.read().decode()
    print(answer.status, body.strip())
    if not said.startswith("Negotiate "):
        break
    token = ctx.step(base64.b64decode(said[10:]))
    if ctx.complete or not token:
        break
print("not complete" if not ctx.complete else "mutual" if F.mutual_authentication in ctx.actual_flags else "one-sided")
`

func python(t testing.TB) string {
	t.Helper()
	const program = "/usr/bin/python3" // Debian installs the gssapi module for this interpreter
	if exec.Command(program, "-c", "import gssapi").Run() != nil {
		testenv.SkipOrFail(t, "not installed: python3-gssapi; make tools installs it")
	}
	return program
}

// kdc is a real KDC with helpers that run clients against it.
type kdc struct {
	*testservers.KDC
	t testing.TB
}

func startKDC(t testing.TB, enctype string) *kdc {
	t.Helper()
	return &kdc{testservers.StartKDC(t, enctype), t}
}

// runStrictClient runs strictClientScript and returns its output.
func (k *kdc) runStrictClient(url string, args ...string) string {
	k.t.Helper()
	script := k.Path("strict.py")
	for path, text := range map[string]string{script: strictClientScript, k.Path("ntlm"): "TEST:alice:wonderland\n"} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			k.t.Fatal(err)
		}
	}
	cmd := exec.Command(python(k.t), append([]string{script, url}, args...)...)
	cmd.Env = append(k.Env, "NTLM_USER_FILE="+k.Path("ntlm"))
	out, _ := cmd.CombinedOutput() // errors appear in the output, which the test checks
	return strings.Join(strings.Fields(string(out)), " ")
}

func (k *kdc) curl(args ...string) string {
	k.t.Helper()
	return k.Run("", "curl", append([]string{"-sS", "-i", "--negotiate", "-u", ":"}, args...)...)
}

const (
	alice        = "200 [alice@TEST.LOCAL Negotiate ]"
	unauthorized = "401 Unauthorized"
)

// Real clients authenticate and complete the handshake with every encryption type and token format.
func TestRealClients(t *testing.T) {
	for _, enctype := range []string{aes256, "aes128-cts-hmac-sha1-96", "aes256-cts-hmac-sha384-192", "aes128-cts-hmac-sha256-128"} {
		k := startKDC(t, enctype)
		url := serve(t, "spnego:HTTP@localhost,keytab="+k.Path("http.keytab"))
		if got := k.curl(url); !strings.Contains(got, "200 OK") || !strings.Contains(got, "[alice@TEST.LOCAL Negotiate ]") || !strings.Contains(got, "Www-Authenticate: Negotiate oY") {
			t.Errorf("%s: curl gets %s", enctype, got)
		}

		for _, tt := range []struct {
			mechs string
			flags []string
			want  string
		}{
			{"spnego", []string{"mutual_authentication"}, alice + " mutual"},
			{"spnego", []string{"mutual_authentication", "replay_detection", "out_of_sequence_detection", "integrity"}, alice + " mutual"},
			{"spnego", []string{"integrity"}, alice + " one-sided"},
			{"krb5", []string{"mutual_authentication"}, alice + " mutual"},
			{"krb5", []string{"integrity"}, alice + " one-sided"},
			{"spnego", []string{"mutual_authentication", "delegate_to_peer"}, alice + " mutual"},
		} {
			if got := k.runStrictClient(url, append([]string{"HTTP@localhost", tt.mechs}, tt.flags...)...); got != tt.want {
				t.Errorf("%s, %s with %q: the client printed %s, want %s", enctype, tt.mechs, tt.flags, got, tt.want)
			}
		}
	}
}

// pacCountingCrypto counts PAC signature checks.
type pacCountingCrypto struct {
	gokrb5Crypto
	pacs *atomic.Int32
}

func (c pacCountingCrypto) checksum(k encryptionKey, usage uint32, text []byte) ([]byte, error) {
	if usage == usagePAC {
		c.pacs.Add(1)
	}
	return c.gokrb5Crypto.checksum(k, usage, text)
}

// The MIT KDC also issues a signed PAC, but without groups.
func TestRealPAC(t *testing.T) {
	for _, enctype := range []string{aes256, "aes128-cts-hmac-sha1-96", "aes256-cts-hmac-sha384-192", "aes128-cts-hmac-sha256-128"} {
		k := startKDC(t, enctype)
		b, err := newBackend("HTTP@localhost,pac_groups=on,keytab="+k.Path("http.keytab"), NewLocalReplayCache(), nil)
		if err != nil {
			t.Fatal(err)
		}

		pacs := new(atomic.Int32)
		b.crypto = pacCountingCrypto{pacs: pacs}
		stack := auth.New(auth.Config{})
		registry := stack.Registry(map[string]auth.BackendFactory{"spnego": func(string, *router.RuleScope) (auth.Authenticator, error) { return b, nil }})
		s := httptest.NewServer(newTestRouter(t, stack, registry, "spnego:"))
		defer s.Close()

		if got := k.curl(strings.Replace(s.URL, "127.0.0.1", "localhost", 1)); !strings.Contains(got, "[alice@TEST.LOCAL Negotiate ]") || pacs.Load() != 1 {
			t.Errorf("%s: curl gets %s, and %d PACs were verified, want alice and 1 PAC", enctype, got, pacs.Load())
		}
	}
}

// After a login, the session cookie works without a ticket. Loopback counts as a secure transport.
func TestRealCookie(t *testing.T) {
	k := startKDC(t, aes256)
	url := serve(t, "spnego:HTTP@localhost,cookie=600,keytab="+k.Path("http.keytab"))
	jar := filepath.Join(t.TempDir(), "jar")
	if got := k.curl("-c", jar, url); !strings.Contains(got, "[alice@TEST.LOCAL Negotiate ]") {
		t.Fatalf("with a ticket curl gets %s", got)
	}
	for want, args := range map[string][]string{"[alice@TEST.LOCAL Negotiate ]": {"-b", jar}, "Unauthorized": nil} {
		if got := k.Run("", "curl", append(args, "-sS", url)...); got != want {
			t.Errorf("curl %q gets %s, want %s", args, got, want)
		}
	}
}

// A real NTLM client is rejected. A client that prefers NTLM but also offers Kerberos is switched to Kerberos and
// accepts the mechListMIC.
func TestRealNTLM(t *testing.T) {
	k := startKDC(t, aes256)
	needNTLM(t)
	url := serve(t, "spnego:HTTP@localhost,keytab="+k.Path("http.keytab"))
	for _, tt := range []struct {
		mechs string
		flags string
		want  string
	}{
		{"ntlm", "integrity", unauthorized + " not complete"},
		{"spnego+ntlm", "integrity", unauthorized + " not complete"},
		{"spnego+krb5+ntlm", "mutual_authentication", alice + " mutual"},
		{"spnego+ntlm+krb5", "mutual_authentication", unauthorized + " " + alice + " mutual"},
		{"spnego+ntlm+krb5", "integrity", unauthorized + " " + alice + " one-sided"},
	} {
		if got := k.runStrictClient(url, "HTTP@localhost", tt.mechs, tt.flags); got != tt.want {
			t.Errorf("%s with %s: the client printed %s, want %s", tt.mechs, tt.flags, got, tt.want)
		}
	}
}

func needNTLM(t *testing.T) {
	t.Helper()
	const asks = "import gssapi; print([m.dotted_form for m in gssapi.raw.indicate_mechs()])"
	out, err := exec.Command(python(t), "-c", asks).Output()
	if err != nil || !strings.Contains(string(out), "1.3.6.1.4.1.311.2.2.10") {
		testenv.SkipOrFail(t, "not installed: gss-ntlmssp; make tools installs it")
	}
}

// RC4 keys are accepted only with weak=rc4.
func TestRealRC4(t *testing.T) {
	k := startKDC(t, aes256+" arcfour-hmac")
	os.Remove(k.Path("http.keytab"))
	k.Admin("ktadd -k " + k.Path("http.keytab") + " -e arcfour-hmac:normal HTTP/localhost")
	_, err := newBackend("HTTP@localhost,keytab="+k.Path("http.keytab"), NewLocalReplayCache(), nil)
	if err == nil || !strings.Contains(err.Error(), "rc4-hmac is too weak") {
		t.Errorf("a keytab of RC4 gives %v", err)
	}

	url := serve(t, "spnego:HTTP@localhost,weak=rc4,keytab="+k.Path("http.keytab"))
	for _, mechs := range []string{"spnego", "krb5"} {
		if got := k.runStrictClient(url, "HTTP@localhost", mechs, "mutual_authentication"); got != alice+" mutual" {
			t.Errorf("weak=rc4, %s: the client printed %s", mechs, got)
		}
	}
}

// A client with a cached ticket can log in while the KDC is down, because the server never contacts it.
func TestWithoutKDC(t *testing.T) {
	k := startKDC(t, aes256)
	url := serve(t, "spnego:HTTP@localhost,keytab="+k.Path("http.keytab"))
	k.Run("", "kvno", "HTTP/localhost@TEST.LOCAL")
	k.Stop()
	for range 3 {
		if got := k.runStrictClient(url, "HTTP@localhost", "spnego", "mutual_authentication"); got != alice+" mutual" {
			t.Errorf("without a KDC the client printed %s", got)
		}
	}
}

// A ticket for another service is rejected even though its key is in the same keytab.
func TestRealTicketForOtherServiceIsRejected(t *testing.T) {
	k := startKDC(t, aes256)
	keytab := ",keytab=" + k.Path("http.keytab")
	url := serve(t, "spnego:HTTP@localhost"+keytab)
	for service, want := range map[string]string{"HTTP@localhost": alice + " mutual", "HTTP@127.0.0.1": unauthorized + " not complete"} {
		if got := k.runStrictClient(url, service, "spnego", "mutual_authentication"); got != want {
			t.Errorf("with a ticket for %s the client printed %s, want %s", service, got, want)
		}
	}
	url = serve(t, "spnego:HTTP"+keytab)
	if got := k.runStrictClient(url, "HTTP@127.0.0.1", "spnego", "mutual_authentication"); got != alice+" mutual" {
		t.Errorf("with any host allowed, the client printed %s", got)
	}
}

// Existing tickets stay valid during a key rotation, because ktadd leaves the old key in the keytab.
func TestKeyRotationKeepsTicketsValid(t *testing.T) {
	k := startKDC(t, aes256)
	url := serve(t, "spnego:HTTP@localhost,keytab="+k.Path("http.keytab"))
	check := func(when string) {
		t.Helper()
		if got := k.runStrictClient(url, "HTTP@localhost", "spnego", "mutual_authentication"); got != alice+" mutual" {
			t.Errorf("%s the client printed %s", when, got)
		}
	}

	check("with the first key")
	k.Admin("ktadd -k " + k.Path("http.keytab") + " HTTP/localhost")
	check("with a ticket for the first key")
	k.Login("bob", "builder")
	k.Login("alice", "wonderland")

	check("with a ticket for the second key")
	k.Admin("cpw -randkey HTTP/localhost")
	k.Login("alice", "wonderland")
	if got := k.runStrictClient(url, "HTTP@localhost", "spnego", "mutual_authentication"); got != unauthorized+" not complete" {
		t.Errorf("with a key that is not in the keytab the client printed %s", got)
	}

	k.Admin("ktadd -k " + k.Path("http.keytab") + " HTTP/localhost")
	k.Login("alice", "wonderland")
	check("with the fourth key")
}

// A token captured from curl cannot be replayed.
func TestRealReplay(t *testing.T) {
	k := startKDC(t, aes256)
	url := serve(t, "spnego:HTTP@localhost,keytab="+k.Path("http.keytab"))
	output := k.curl("-v", url)
	_, rest, _ := strings.Cut(output, "> Authorization: Negotiate ")
	token, _, _ := strings.Cut(rest, "\n")
	if !strings.Contains(output, "200 OK") || len(token) < 100 {
		t.Fatalf("curl printed %s", output)
	}

	again := k.Run("", "curl", "-sS", "-i", "-H", "Authorization: Negotiate "+strings.TrimSpace(token), url)
	if !strings.Contains(again, " 401 ") || strings.Contains(again, "alice") {
		t.Errorf("replayed token got %s", again)
	}
	if got := k.curl(url); !strings.Contains(got, "200 OK") {
		t.Errorf("the next time curl gets %s", got)
	}
}
