package testservers

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// clientConfiguration is the krb5.conf template for the MIT Kerberos tools. It disables host name canonicalization.
const clientConfiguration = `[libdefaults]
	default_realm = TEST.LOCAL
	dns_lookup_kdc = false
	dns_lookup_realm = false
	dns_canonicalize_hostname = false
	rdns = false
	udp_preference_limit = 1
	qualify_shortname = ""
	ticket_lifetime = 1h
	permitted_enctypes = ENCTYPES
	allow_weak_crypto = true
[realms]
	TEST.LOCAL = {
		kdc = 127.0.0.1:PORT
		disable_encrypted_timestamp = false
	}
[domain_realm]
	localhost = TEST.LOCAL
`

const serverConfiguration = `[kdcdefaults]
	kdc_listen = 127.0.0.1:PORT
	kdc_tcp_listen = 127.0.0.1:PORT
[realms]
	TEST.LOCAL = {
		database_name = DIR/principal
		key_stash_file = DIR/stash
		acl_file = DIR/acl
		max_life = 1h
		supported_enctypes = KEYTYPES
		master_key_type = aes256-cts-hmac-sha1-96
	}
[logging]
	kdc = FILE:DIR/kdc.log
`

// KDC is a real MIT Kerberos key distribution center for the realm TEST.LOCAL, with the users alice and bob.
type KDC struct {
	t      testing.TB
	dir    string
	Env    []string // environment that points Kerberos programs at this KDC
	server *Process
}

// StartKDC creates a realm with keys of the given encryption type, starts its KDC and logs in as alice. The KDC stops
// when the test finishes.
func StartKDC(t testing.TB, enctype string) *KDC {
	t.Helper()
	k := &KDC{t: t, dir: t.TempDir()}
	for _, program := range []string{"krb5kdc", "kdb5_util", "kadmin.local", "kinit", "kvno"} {
		testenv.RequireProgram(t, program)
	}

	fill := strings.NewReplacer("DIR", k.dir, "PORT", strconv.Itoa(testenv.FreePort(t)), "ENCTYPES", enctype,
		"KEYTYPES", strings.ReplaceAll(enctype, " ", ":normal ")+":normal")
	for name, text := range map[string]string{"krb5.conf": clientConfiguration, "kdc.conf": serverConfiguration, "acl": ""} {
		if err := os.WriteFile(k.Path(name), []byte(fill.Replace(text)), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	k.Env = append(os.Environ(),
		"KRB5_CONFIG="+k.Path("krb5.conf"), "KRB5_KDC_PROFILE="+k.Path("kdc.conf"), "KRB5CCNAME=FILE:"+k.Path("tickets"),
		"KRB5_KTNAME=", "PATH=/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin")
	k.Run("", "kdb5_util", "create", "-s", "-r", "TEST.LOCAL", "-P", "master")
	k.Admin("addprinc -pw wonderland alice", "addprinc -pw builder bob", "addprinc -randkey HTTP/localhost", "addprinc -randkey HTTP/127.0.0.1",
		"ktadd -k "+k.Path("http.keytab")+" HTTP/localhost HTTP/127.0.0.1")
	k.Start()
	k.Login("alice", "wonderland")
	return k
}

// Path returns the path of a file in the KDC's directory.
func (k *KDC) Path(name string) string { return filepath.Join(k.dir, name) }

// Command returns a command whose environment points at this KDC.
func (k *KDC) Command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(testenv.RequireProgram(k.t, name), args...)
	cmd.Env = k.Env
	cmd.Dir = k.dir
	return cmd
}

// Run runs a program with the given standard input and returns its combined output. An error fails the test.
func (k *KDC) Run(input, name string, args ...string) string {
	k.t.Helper()
	cmd := k.Command(name, args...)
	cmd.Stdin = strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	if err != nil {
		k.t.Fatalf("%s %q: %v\n%s", name, args, err, out)
	}
	return string(out)
}

// Admin runs commands in kadmin.local.
func (k *KDC) Admin(commands ...string) {
	k.t.Helper()
	k.Run(strings.Join(commands, "\n")+"\n", "kadmin.local", "-r", "TEST.LOCAL")
}

// Start starts the KDC process and waits until it is ready.
func (k *KDC) Start() {
	k.t.Helper()
	log := k.Path("kdc.log")
	os.Remove(log) // discard the ready message of a previous run
	k.server = Run(k.t, k.Command("krb5kdc", "-n", "-r", "TEST.LOCAL"), func() bool {
		text, _ := os.ReadFile(log)
		return bytes.Contains(text, []byte("commencing operation"))
	}, log)
}

// Stop kills the KDC process.
func (k *KDC) Stop() { k.server.Kill() }

// Login obtains a ticket-granting ticket for user with kinit.
func (k *KDC) Login(user, password string) {
	k.t.Helper()
	k.Run(password+"\n", "kinit", user+"@TEST.LOCAL")
}
