//go:build integration

package gateway

import (
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
)

// issueTokens prints a key set, and valid and invalid tokens by name. The subject of a token is its name.
const issueTokens = `
import json, time, jwt
from jwt import algorithms
from cryptography.hazmat.primitives import serialization as s
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

r, e, d = rsa.generate_private_key(65537, 2048), ec.generate_private_key(ec.SECP256R1()), ed25519.Ed25519PrivateKey.generate()
while min(e.public_key().public_numbers().x, e.public_key().public_numbers().y) < 1 << 248:
    e = ec.generate_private_key(ec.SECP256R1())  # old versions of PyJWT do not pad the coordinates
keys = [dict(json.loads(a.to_jwk(k.public_key())), kid=kid) for kid, a, k in
        [("r", algorithms.RSAAlgorithm, r), ("e", algorithms.ECAlgorithm, e), ("d", algorithms.OKPAlgorithm, d)]]

def token(sub, key=r, alg="RS256", kid="r", **changes):
    claims = {"sub": sub, "iss": "issuer", "aud": "shop", "exp": int(time.time()) + 3600, **changes}
    return sub, jwt.encode({k: v for k, v in claims.items() if v is not None}, key, alg, {"kid": kid} if kid else None)

algorithms.HMACAlgorithm.prepare_key = lambda self, key: key  # PyJWT refuses a public key as a secret
pem = r.public_key().public_bytes(s.Encoding.PEM, s.PublicFormat.SubjectPublicKeyInfo)
print(json.dumps({
    "set": {"keys": keys},
    "valid": dict([token("rsa"), token("pss", alg="PS384"), token("ec", e, "ES256", "e"), token("eddsa", d, "EdDSA", "d"),
                   token("no kid", d, "EdDSA", None)]),
    "invalid": dict([token("none", None, "none"), token("confused", pem, "HS256"), token("other type", e, "ES256"),
                     token("other key", rsa.generate_private_key(65537, 2048)), token("audience", aud="bank"),
                     token("no audience", aud=None), token("issuer", iss="other"), token("no expiry", exp=None),
                     token("expired", exp=int(time.time()) - 5), ("missing", "")]),
}))
`

const jwtConfig = `[cohort]
forward-auth-jwt = jwks=%[1]s,iss=issuer,aud=shop
route-run = jwt:jwks=%[1]s,iss=issuer,aud=shop
route-run = limit:user
route-run = return:200
limit = name=user,key=${jwt[sub]},rate=2/h
limit = name=address,rate=100/h
api = %[2]s
api-token = use:0123456789abcdef0123456789abcdef
`

func TestTokensFromPyJWTAreVerifiedAndLimited(t *testing.T) {
	if exec.Command("/usr/bin/python3", "-c", "import jwt, cryptography").Run() != nil {
		testenv.SkipOrFail(t, "python3-jwt or python3-cryptography is not installed")
	}
	var issued struct {
		Set            json.RawMessage
		Valid, Invalid map[string]string
	}

	out, err := exec.Command("/usr/bin/python3", "-W", "ignore", "-c", issueTokens).CombinedOutput()
	if err != nil || json.Unmarshal(out, &issued) != nil {
		t.Fatalf("issue tokens: %v\n%s", err, out)
	}

	var up atomic.Bool
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if !up.Load() {
			w.WriteHeader(http.StatusBadGateway)
		}
		_, _ = w.Write(issued.Set)
	}))
	defer issuer.Close()

	apiAddr := testenv.FreeAddr(t)
	c := harness.NewCluster(t, 1, fmt.Sprintf(jwtConfig, issuer.URL, apiAddr), nil)
	c.StartAll()
	c.WaitReady()

	p := c.Nodes[0]
	gateway, forward := "http://"+p.HTTP+"/", "http://"+apiAddr+"/v1/forward-auth/"
	expect := func(name, url, token string, want int) {
		t.Helper()
		req, _ := http.NewRequest(http.MethodGet, url, nil)
		req.Close = true
		req.Header.Set("Cohort-Token", "0123456789abcdef0123456789abcdef")
		if token != "" {
			req.Header.Set("Authorization", "bearer "+token)
		}

		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}

		resp.Body.Close()
		challenged := strings.HasPrefix(resp.Header.Get("WWW-Authenticate"), "Bearer")
		if resp.StatusCode != want || challenged != (want == http.StatusUnauthorized) {
			t.Errorf("%s at %s: %s %v, want %d", name, url, resp.Status, resp.Header, want)
		}
	}

	awaitNotice := func(want bool) {
		t.Helper()
		harness.WaitUntil(t, fmt.Sprint("the key set notice is ", want), func() bool {
			out, _ := c.Cohort("status", "--data", p.Data)
			return strings.Contains(out, "cannot load the key set") == want && httpcheck.GetStatus(p.HTTP) != 0
		})
	}

	awaitNotice(true)
	expect("no key set", gateway, issued.Valid["rsa"], http.StatusServiceUnavailable)
	expect("no key set", forward+"user", issued.Valid["rsa"], http.StatusServiceUnavailable)
	up.Store(true)
	awaitNotice(false)

	for name, token := range issued.Invalid {
		for _, url := range []string{gateway, forward + "user", forward + "user?style=nginx", forward + "address"} {
			expect(name, url, token, http.StatusUnauthorized)
		}
	}

	for name, token := range issued.Valid { // each subject has one budget for both paths
		expect(name, gateway, token, http.StatusOK)
		expect(name, forward+"user", token, http.StatusOK)
		expect(name, gateway, token, http.StatusTooManyRequests)
		expect(name, forward+"user", token, http.StatusTooManyRequests)
	}

	up.Store(false)
	if _, out, code := p.Upgrade(harness.Binary); code != 0 {
		t.Fatalf("upgrade exited with %d: %s", code, out)
	}
	awaitNotice(true)
	expect("after an upgrade", forward+"address", issued.Valid["ec"], http.StatusOK)
}

func TestCheckReportsJWTMistakes(t *testing.T) {
	const limit = "limit = name=user,key=${jwt[sub]},rate=2/h\n"
	for ini, want := range map[string]string{
		limit:                              "node.ini:2: limit: ${jwt[sub]} is always empty",
		limit + "route-run = limit:user\n": "node.ini:3: route-run: ${jwt[sub]} is always empty",
		limit + "forward-auth-jwt = jwks=node.ini,iss=i,aud=a\n": "node.ini:3: jwt: key set node.ini: not a JSON Web Key Set",
	} {
		if out, _ := harness.NewCluster(t, 0, "[cohort]\n"+ini, nil).Cohort("check", "node.ini"); !strings.Contains(out, want) {
			t.Errorf("cohort check of\n%s\nprints\n%s\nwant %q", ini, out, want)
		}
	}
}

func TestNestedClaimIsTheKeyAndAMissingOneIsLogged(t *testing.T) {
	t.Parallel()
	public, private, _ := ed25519.GenerateKey(nil)
	encode := base64.RawURLEncoding.EncodeToString
	keys := t.TempDir() + "/keys"
	harness.WriteFile(t, keys, `{"keys":[{"kty":"OKP","crv":"Ed25519","x":"`+encode(public)+`"}]}`)
	c := harness.StartWithOwnFiles(t, "[cohort]\nhttp-socket = 127.0.0.1:8080\nlimit = name=org,key=${jwt[org.id]},rate=1/h\n"+
		"route-run = jwt:iss=i,aud=a,jwks="+keys+"\nroute-run = limit:org\nroute-run = return:200\n", nil)

	expect := func(node int, org string, status int) {
		t.Helper()
		token := encode([]byte(`{"alg":"EdDSA"}`)) + "." + encode([]byte(`{"iss":"i","aud":"a","exp":9999999999,"org":`+org+`}`))
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+c.Nodes[node].HTTP, nil) // the URL is valid
		req.Header.Set("Authorization", "Bearer "+token+"."+encode(ed25519.Sign(private, []byte(token))))
		resp, err := http.DefaultClient.Do(req)
		if err != nil || resp.StatusCode != status {
			t.Fatalf("organization %s: %+v, %v; want %d", org, resp, err, status)
		}
		resp.Body.Close()
	}

	expect(0, `{"id":1}`, 200)
	expect(1, `{"id":2}`, 200)
	expect(2, `{"id":1}`, 429)
	expect(0, `{}`, 200)
	expect(0, `{}`, 429)
	harness.WaitUntil(t, "one warning", func() bool { return strings.Count(c.Nodes[0].Log.String(), "claim=org.id") == 1 })
}
