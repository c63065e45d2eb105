package spnego

import (
	"crypto/rand"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jcmturner/gofork/encoding/asn1"
	"github.com/jcmturner/gokrb5/v8/asn1tools"
	"github.com/jcmturner/gokrb5/v8/crypto"
	"github.com/jcmturner/gokrb5/v8/iana/asnAppTag"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/messages"
	krb "github.com/jcmturner/gokrb5/v8/types"
	"golang.org/x/crypto/cryptobyte"
	der1 "golang.org/x/crypto/cryptobyte/asn1"

	"github.com/cohortd/cohort/internal/auth"
)

const (
	realm    = "TEST.LOCAL"
	password = "of the service"
	version  = 3 // kvno of the service key
)

// testToken holds a ticket and an authenticator before they are encrypted and encoded, so that tests can modify them.
// Its methods use gokrb5 to do the work of the KDC and the client.
type testToken struct {
	t testing.TB

	service          string // for example, HTTP/localhost
	realm            string // the service's realm
	enctype          int32
	version          int
	key              krb.EncryptionKey // service key; derived from password if empty
	ticket           messages.EncTicketPart
	authenticator    krb.Authenticator
	authenticatorKey krb.EncryptionKey // encrypts the authenticator; the session key if empty
	options          asn1.BitString
	change           func(*messages.APReq) // applied before encoding
	inner            oid                   // mechanism OID of the inner token
	kind             string                // TOK_ID of the inner token
}

// newTestToken returns a valid token for alice with the given changes applied.
func newTestToken(t testing.TB, changes ...func(*testToken)) *testToken {
	t.Helper()
	now := time.Now().UTC()
	authn, err := krb.NewAuthenticator(realm, principal("alice"))
	if err != nil {
		t.Fatal(err)
	}

	authn.Cksum = gssChecksum(flagMutual)
	f := &testToken{
		t: t, service: "HTTP/localhost", realm: realm, enctype: 18, version: version, inner: oidKerberos, kind: "\x01\x00",
		ticket: messages.EncTicketPart{
			Flags: krb.NewKrbFlags(), Key: randomKey(t, 18), CRealm: realm, CName: principal("alice"),
			AuthTime: now.Add(-time.Minute), StartTime: now.Add(-time.Minute), EndTime: now.Add(time.Hour), RenewTill: now.Add(2 * time.Hour),
		},
		authenticator: authn, options: krb.NewKrbFlags(),
	}

	for _, change := range changes {
		change(f)
	}
	if f.key.KeyType == 0 {
		f.key = passwordKey(t, f.service, f.realm, password, f.enctype)
	}

	if f.authenticatorKey.KeyType == 0 {
		f.authenticatorKey = f.ticket.Key
	}
	return f
}

func principal(parts ...string) krb.PrincipalName {
	return krb.PrincipalName{NameType: 1, NameString: parts}
}

// derivedKeys caches keys derived from passwords, because the derivation is deliberately slow.
var derivedKeys sync.Map

func passwordKey(t testing.TB, service, realm, password string, enctype int32) krb.EncryptionKey {
	t.Helper()
	of := fmt.Sprint(service, realm, password, enctype)
	if k, ok := derivedKeys.Load(of); ok {
		return k.(krb.EncryptionKey)
	}
	name, _ := krb.ParseSPNString(service)
	k, _, err := crypto.GetKeyFromPassword(password, name, realm, enctype, nil)
	if err != nil {
		t.Fatal(err)
	}
	derivedKeys.Store(of, k)
	return k
}

func randomKey(t testing.TB, enctype int32) krb.EncryptionKey {
	t.Helper()
	k := krb.EncryptionKey{KeyType: enctype, KeyValue: make([]byte, enctypes[enctype].length)}
	rand.Read(k.KeyValue)
	return k
}

// gssChecksum returns an authenticator checksum with the given GSS-API flags (RFC 4121, section 4.1.1).
func gssChecksum(flags uint32) krb.Checksum {
	sum := make([]byte, 24)
	binary.LittleEndian.PutUint32(sum, 16)
	binary.LittleEndian.PutUint32(sum[20:], flags)
	return krb.Checksum{CksumType: 0x8003, Checksum: sum}
}

// apReq returns the encoded AP-REQ.
func (tt *testToken) apReq() []byte {
	tt.t.Helper()
	plain, err := asn1.Marshal(tt.ticket)
	if err != nil {
		tt.t.Fatal(err)
	}

	box, err := crypto.GetEncryptedData(asn1tools.AddASNAppTag(plain, asnAppTag.EncTicketPart), tt.key, usageTicket, tt.version)
	if err != nil {
		tt.t.Fatal(err)
	}

	name, _ := krb.ParseSPNString(tt.service)
	m, err := messages.NewAPReq(messages.Ticket{TktVNO: 5, Realm: tt.realm, SName: name, EncPart: box}, tt.authenticatorKey, tt.authenticator)
	if err != nil {
		tt.t.Fatal(err)
	}

	m.APOptions = tt.options
	if tt.change != nil {
		tt.change(&m)
	}
	text, err := m.Marshal()
	if err != nil {
		tt.t.Fatal(err)
	}
	return text
}

// krb5 returns the raw Kerberos token, without SPNEGO.
func (tt *testToken) krb5() []byte {
	tt.t.Helper()
	token, err := wrapGSSToken(tt.inner, append([]byte(tt.kind), tt.apReq()...))
	if err != nil {
		tt.t.Fatal(err)
	}
	return token
}

// spnego returns the token in a NegTokenInit, as most clients send it.
func (tt *testToken) spnego() []byte {
	tt.t.Helper()
	return initToken(tt.t, []oid{oidKerberos, oidNTLM}, tt.krb5(), nil)
}

// mechList encodes a SPNEGO MechTypeList.
func mechList(t testing.TB, mechs []oid) []byte {
	t.Helper()
	var b cryptobyte.Builder
	b.AddASN1(der1.SEQUENCE, func(b *cryptobyte.Builder) {
		for _, m := range mechs {
			b.AddASN1(der1.OBJECT_IDENTIFIER, func(b *cryptobyte.Builder) { b.AddBytes([]byte(m)) })
		}
	})
	return builderBytes(t, &b)
}

func builderBytes(t testing.TB, b *cryptobyte.Builder) []byte {
	t.Helper()
	text, err := b.Bytes()
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// initToken encodes a NegTokenInit. It omits a nil token or mic.
func initToken(t testing.TB, mechs []oid, token, mic []byte) []byte {
	t.Helper()
	list := mechList(t, mechs)
	var b cryptobyte.Builder
	b.AddASN1(contextTag(0), func(b *cryptobyte.Builder) {
		b.AddASN1(der1.SEQUENCE, func(b *cryptobyte.Builder) {
			b.AddASN1(contextTag(0), func(b *cryptobyte.Builder) { b.AddBytes(list) })
			addOctets(b, 2, token)
			addOctets(b, 3, mic)
		})
	})

	text, err := wrapGSSToken(oidSPNEGO, builderBytes(t, &b))
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func addOctets(b *cryptobyte.Builder, n uint8, text []byte) {
	if text != nil {
		b.AddASN1(contextTag(n), func(b *cryptobyte.Builder) { b.AddASN1OctetString(text) })
	}
}

// negTokenResp is a server's NegTokenResp as a client parses it.
type negTokenResp struct {
	state      int
	mech       oid
	token, mic []byte
}

// parseResponseHeader parses the NegTokenResp in a WWW-Authenticate header.
func parseResponseHeader(t testing.TB, header string) (a negTokenResp) {
	t.Helper()
	text, ok := strings.CutPrefix(header, "Negotiate ")
	token, err := base64.StdEncoding.DecodeString(text)
	if !ok || err != nil {
		t.Fatalf("the response is %q", header)
	}

	outer := newDERReader(token)
	choice := outer.element(contextTag(1))
	outer.expectEnd()
	s := choice.element(der1.SEQUENCE)
	choice.expectEnd()

	state := s.element(contextTag(0))
	s.check(state.rest.ReadASN1Enum(&a.state))
	if s.has(contextTag(1)) {
		mech := s.element(contextTag(1))
		a.mech = oid(mech.element(der1.OBJECT_IDENTIFIER).rest)
	}

	a.token, a.mic = s.optionalOctetString(2), s.optionalOctetString(3)
	s.expectEnd()
	if !outer.ok() {
		t.Fatalf("the response is %x", token)
	}
	return a
}

// openAPRep decrypts the AP-REP in a Kerberos token with gokrb5.
func (tt *testToken) openAPRep(token []byte) (part messages.EncAPRepPart) {
	tt.t.Helper()
	mech, inner, err := unwrapGSSToken(token)
	if err != nil || mech != tt.inner || len(inner) < 2 || string(inner[:2]) != "\x02\x00" {
		tt.t.Fatalf("the response is %q %x, %v", mech, inner, err)
	}

	var m messages.APRep
	if err := m.Unmarshal(inner[2:]); err != nil {
		tt.t.Fatal(err)
	}

	plain, err := crypto.DecryptEncPart(m.EncPart, tt.ticket.Key, usageAPRep)
	if err != nil {
		tt.t.Fatal(err)
	}
	if err := part.Unmarshal(plain); err != nil {
		tt.t.Fatal(err)
	}
	return part
}

// testKeytabEntry describes a key to write to a test keytab.
type testKeytabEntry struct {
	service, realm, password string
	version                  uint8
	enctype                  int32
}

var validEntry = testKeytabEntry{"HTTP/localhost", realm, password, version, 18}

// writeKeytab writes a keytab with gokrb5 and returns its path.
func writeKeytab(t testing.TB, entries ...testKeytabEntry) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "http.keytab")
	replaceKeytab(t, path, entries...)
	return path
}

func replaceKeytab(t testing.TB, path string, entries ...testKeytabEntry) {
	t.Helper()
	kt := keytab.New()
	for _, e := range entries {
		if err := kt.AddEntry(e.service, e.realm, e.password, time.Now(), e.version, e.enctype); err != nil {
			t.Fatal(err)
		}
	}

	text, err := kt.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path+".new", text, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		t.Fatal(err)
	}
}

// newTestBackend returns a Backend whose keytab contains validEntry.
func newTestBackend(t testing.TB, args string) *Backend {
	t.Helper()
	b, err := newBackend(args+",keytab="+writeKeytab(t, validEntry), NewLocalReplayCache(), nil)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func authenticate(t testing.TB, b *Backend, token []byte) auth.Result {
	return b.Authenticate(t.Context(), auth.Credentials{Token: token, Remote: "192.0.2.1", Conn: "192.0.2.1:4711"})
}

func decodeNegotiateHeader(header string) ([]byte, error) {
	return base64.StdEncoding.DecodeString(strings.TrimPrefix(header, "Negotiate "))
}
