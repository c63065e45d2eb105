//go:build integration

package ldap

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha1"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"math/big"
	mathrand "math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	goldap "github.com/go-ldap/ldap/v3"

	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/testservers"
)

// slapd is an OpenLDAP test server with its own address and a temporary directory for its certificates, configuration
// and entries.
type slapd struct {
	*testservers.Process
	t   testing.TB
	dir string

	plain, tls, unix string // URLs
	othername        string // ldaps URL whose address is not in the certificate
	ca               string // path of the CA certificate
	cert, key        string // paths of the service account's client certificate and key
}

const (
	base      = "dc=example,dc=org"
	users     = "ou=people," + base
	proxy     = "cn=proxy," + base // the only account that may search
	loadUsers = 10_000             // users load-0, load-1, ...; each password equals the name
	longPW    = 1024               // password length of the user longpw, in bytes
)

// newServer starts a slapd. Like some real directories, it allows all kinds of unauthenticated binds.
func newServer(t testing.TB, more ...string) *slapd {
	t.Helper()
	program := testenv.RequireProgram(t, "slapd")
	testenv.RequireProgram(t, "slapadd")
	dir, err := os.MkdirTemp("", "slapd") // Unix socket paths must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })

	// Use a random loopback address, so that the fixed ports do not conflict with other tests.
	a, b, c := 1+mathrand.IntN(250), mathrand.IntN(250), 1+mathrand.IntN(250)
	ip, other := fmt.Sprintf("127.%d.%d.%d", a, b, c), fmt.Sprintf("127.%d.%d.%d", a, b, c+1)
	s := &slapd{
		t: t, dir: dir,
		plain: "ldap://" + ip + ":3890", tls: "ldaps://" + ip + ":6360", othername: "ldaps://" + other + ":6360",
		unix: "ldapi://" + filepath.Join(dir, "socket"),
		ca:   filepath.Join(dir, "ca.pem"), cert: filepath.Join(dir, "client.pem"), key: filepath.Join(dir, "client.key"),
	}

	s.certificates(ip)
	s.write("slapd.conf", s.config(more...))
	s.write("users.ldif", entries())
	os.Mkdir(filepath.Join(dir, "db"), 0o700)
	add := exec.Command(testenv.RequireProgram(t, "slapadd"), "-q", "-f", filepath.Join(dir, "slapd.conf"), "-b", base, "-l", filepath.Join(dir, "users.ldif"))
	if out, err := add.CombinedOutput(); err != nil {
		t.Fatalf("slapadd: %v\n%s", err, out)
	}

	s.start(program)
	s.addGroups()
	return s
}

func (s *slapd) write(name, text string) {
	s.t.Helper()
	if err := os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600); err != nil {
		s.t.Fatal(err)
	}
}

// start starts or restarts the server and waits until it responds.
func (s *slapd) start(program string) {
	s.t.Helper()
	socket := strings.ReplaceAll(strings.TrimPrefix(s.unix, "ldapi://"), "/", "%2F")
	s.Process = testservers.Run(s.t, exec.Command(program, "-d", "0", "-f", filepath.Join(s.dir, "slapd.conf"), "-h",
		s.plain+"/ "+s.tls+"/ "+s.othername+"/ ldapi://"+socket+"/"), func() bool {
		c, err := goldap.DialURL(s.unix)
		if err != nil {
			return false
		}
		defer c.Close()
		_, err = c.WhoAmI(nil)
		return err == nil
	})
}

func (s *slapd) config(more ...string) string {
	host, err := os.Hostname()
	if err != nil {
		s.t.Fatal(err)
	}

	return strings.NewReplacer("DIR", s.dir, "HOST", host, "UID", fmt.Sprint(os.Getuid()), "MORE", strings.Join(more, "\n")).Replace(`
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/inetorgperson.schema
include /etc/ldap/schema/nis.schema
modulepath /usr/lib/ldap
moduleload back_mdb
moduleload memberof
pidfile DIR/pid
loglevel none
allow bind_anon_dn bind_anon_cred
TLSCACertificateFile DIR/ca.pem
TLSCertificateFile DIR/server.pem
TLSCertificateKeyFile DIR/server.key
TLSVerifyClient try
sasl-host HOST
sasl-secprops none
authz-regexp "gidNumber=[0-9]+[+]uidNumber=UID,cn=peercred,cn=external,cn=auth" "cn=proxy,dc=example,dc=org"
authz-regexp "^cn=client of the proxy$" "cn=proxy,dc=example,dc=org"
authz-regexp "uid=([^,]*),.*cn=digest-md5,cn=auth" "cn=$1,dc=example,dc=org"
MORE
database mdb
maxsize 268435456
suffix "dc=example,dc=org"
rootdn "cn=root,dc=example,dc=org"
rootpw rootpw
directory DIR/db
dbnosync
index objectClass,uid,member eq
overlay memberof
access to attrs=userPassword by anonymous auth by * none
access to dn.subtree="ou=open,dc=example,dc=org" by * read
access to dn.exact="uid=hidden,ou=people,dc=example,dc=org" attrs=uid by dn.exact="cn=proxy,dc=example,dc=org" search by * none
access to * by dn.exact="cn=proxy,dc=example,dc=org" read by anonymous auth by * none
`)
}

func entries() string {
	var text strings.Builder
	entry := func(dn string, lines ...string) {
		fmt.Fprintf(&text, "dn:: %s\n%s\n\n", base64.StdEncoding.EncodeToString([]byte(dn)), strings.Join(lines, "\n"))
	}
	person := func(dn, uid, password, kind string) {
		name := base64.StdEncoding.EncodeToString([]byte(uid))
		entry(dn, "objectClass: inetOrgPerson", "uid:: "+name, "cn:: "+name, "sn:: "+name, "employeeType: "+kind, "userPassword: "+ssha(password))
	}

	entry(base, "objectClass: dcObject", "objectClass: organization", "dc: example", "o: Example")
	for _, ou := range []string{"ou=people," + base, "ou=contractors," + users, "ou=groups," + base, "ou=open," + base} {
		name, _, _ := strings.Cut(ou[len("ou="):], ",")
		entry(ou, "objectClass: organizationalUnit", "ou: "+name)
	}

	// DIGEST-MD5 requires a password that is stored in plaintext.
	entry(proxy, "objectClass: organizationalRole", "objectClass: simpleSecurityObject", "cn: proxy", "userPassword: proxy;pw")
	for _, u := range []string{"alice:wonderland", "bob:builder", "carol:singer", "jürgen:straße", "we*ird(1):odd", `back\slash:odd`, "hidden:secret", "longpw:" + strings.Repeat("p", longPW)} {
		name, password, _ := strings.Cut(u, ":")
		person("uid="+goldap.EscapeDN(name)+","+users, name, password, "active")
	}

	person("uid=dave,"+users, "dave", "locked", "disabled")
	person("uid=eve,"+users, "eve", "evepw", "active")
	person("uid=eve,ou=contractors,"+users, "eve", "evepw", "active")
	person("uid=olga,ou=open,"+base, "olga", "openpw", "active")
	entry("uid=nopassword,"+users, "objectClass: inetOrgPerson", "uid: nopassword", "cn: nopassword", "sn: nopassword", "employeeType: active")
	entry("cn=devs,ou=groups,"+base, "objectClass: posixGroup", "cn: devs", "gidNumber: 5000", "memberUid: alice")
	for i := range loadUsers {
		name := fmt.Sprintf("load-%d", i)
		person("uid="+name+","+users, name, name, "load")
	}
	return text.String()
}

func ssha(password string) string {
	salt := make([]byte, 8)
	rand.Read(salt)
	sum := sha1.Sum(append([]byte(password), salt...))
	return "{SSHA}" + base64.StdEncoding.EncodeToString(append(sum[:], salt...))
}

// addGroups adds the groups to the running server, because slapadd does not populate memberOf.
func (s *slapd) addGroups() {
	s.t.Helper()
	s.asRoot(func(c *goldap.Conn) error {
		for _, g := range []struct {
			name, below string
			members     []string
		}{
			{"staff", "ou=groups," + base, []string{"alice", "bob", "jürgen"}},
			{"admins", "ou=groups," + base, []string{"bob"}},
			{"admins", "ou=open," + base, []string{"carol"}},
			{"x,admins", "ou=groups," + base, []string{"alice"}},
			{"x=admins", "ou=groups," + base, []string{"carol"}},
		} {
			add := goldap.NewAddRequest("cn="+goldap.EscapeDN(g.name)+","+g.below, nil)
			add.Attribute("objectClass", []string{"groupOfNames"})
			add.Attribute("cn", []string{g.name})
			for i, m := range g.members {
				g.members[i] = "uid=" + m + "," + users
			}

			add.Attribute("member", g.members)
			if err := c.Add(add); err != nil {
				return err
			}
		}
		return nil
	})
}

// addReferral adds an entry that refers clients to url.
func (s *slapd) addReferral(dn, url string) {
	s.t.Helper()
	s.asRoot(func(c *goldap.Conn) error {
		add := goldap.NewAddRequest(dn, []goldap.Control{goldap.NewControlManageDsaIT(true)})
		add.Attribute("objectClass", []string{"referral", "extensibleObject"})
		add.Attribute("ref", []string{url})
		return c.Add(add)
	})
}

func (s *slapd) asRoot(do func(*goldap.Conn) error) {
	s.t.Helper()
	c, err := goldap.DialURL(s.unix)
	if err != nil {
		s.t.Fatal(err)
	}
	defer c.Close()
	if err := c.Bind("cn=root,"+base, "rootpw"); err != nil {
		s.t.Fatal(err)
	}
	if err := do(c); err != nil {
		s.t.Fatal(err)
	}
}

// certificates creates a CA, a server certificate for ip, and a client certificate.
func (s *slapd) certificates(ip string) {
	s.t.Helper()
	authority := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "test authority"},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}

	signer := s.sign(authority, authority, nil, "ca")
	for i, leaf := range []*x509.Certificate{
		{Subject: pkix.Name{CommonName: "server"}, IPAddresses: []net.IP{net.ParseIP(ip)}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}},
		{Subject: pkix.Name{CommonName: "client of the proxy"}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}},
	} {
		leaf.SerialNumber, leaf.NotBefore, leaf.NotAfter = big.NewInt(int64(i+2)), authority.NotBefore, authority.NotAfter
		leaf.KeyUsage = x509.KeyUsageDigitalSignature
		s.sign(leaf, authority, signer, leaf.Subject.CommonName[:6])
	}
}

// sign writes NAME.pem and NAME.key. If signer is nil, the certificate is self-signed.
func (s *slapd) sign(what, by *x509.Certificate, signer *ecdsa.PrivateKey, name string) *ecdsa.PrivateKey {
	s.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		s.t.Fatal(err)
	}

	if signer == nil {
		signer = key
	}
	der, err := x509.CreateCertificate(rand.Reader, what, by, &key.PublicKey, signer)
	if err != nil {
		s.t.Fatal(err)
	}

	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		s.t.Fatal(err)
	}
	s.write(name+".pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
	s.write(name+".key", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})))
	return key
}
