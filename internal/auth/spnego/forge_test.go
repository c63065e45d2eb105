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
	version  = 3 // of the service's key
)

// forged is a ticket and an authenticator before gokrb5 seals and encodes them: what a KDC and a client do. Tests
// change what they like.
type forged struct {
	t testing.TB

	service string // HTTP/localhost
	realm   string // of the service
	enctype int32
	version int
	key     krb.EncryptionKey // of the service; empty: that of the password
	grant   messages.EncTicketPart
	proof   krb.Authenticator
	seal    krb.EncryptionKey // what the authenticator is sealed with; empty: the session key
	options asn1.BitString
	change  func(*messages.APReq) // before it is encoded
	inner   oid                   // of the mechanism's token
	kind    string                // of the message in it
}

// forge is alice's, good in every respect but for the changes.
func forge(t testing.TB, changes ...func(*forged)) *forged {
	t.Helper()
	now := time.Now().UTC()
	proof, err := krb.NewAuthenticator(realm, principal("alice"))
	if err != nil {
		t.Fatal(err)
	}
	proof.Cksum = contextSum(flagMutual)
	f := &forged{
		t: t, service: "HTTP/localhost", realm: realm, enctype: 18, version: version, inner: oidKerberos, kind: "\x01\x00",
		grant: messages.EncTicketPart{
			Flags: krb.NewKrbFlags(), Key: randomKey(t, 18), CRealm: realm, CName: principal("alice"),
			AuthTime: now.Add(-time.Minute), StartTime: now.Add(-time.Minute), EndTime: now.Add(time.Hour), RenewTill: now.Add(2 * time.Hour),
		},
		proof: proof, options: krb.NewKrbFlags(),
	}
	for _, change := range changes {
		change(f)
	}
	if f.key.KeyType == 0 {
		f.key = passwordKey(t, f.service, f.realm, password, f.enctype)
	}
	if f.seal.KeyType == 0 {
		f.seal = f.grant.Key
	}
	return f
}

func principal(parts ...string) krb.PrincipalName {
	return krb.PrincipalName{NameType: 1, NameString: parts}
}

// derived are keys that were made of passwords, which takes long on purpose.
var derived sync.Map

func passwordKey(t testing.TB, service, realm, password string, enctype int32) krb.EncryptionKey {
	t.Helper()
	of := fmt.Sprint(service, realm, password, enctype)
	if k, ok := derived.Load(of); ok {
		return k.(krb.EncryptionKey)
	}
	name, _ := krb.ParseSPNString(service)
	k, _, err := crypto.GetKeyFromPassword(password, name, realm, enctype, nil)
	if err != nil {
		t.Fatal(err)
	}
	derived.Store(of, k)
	return k
}

func randomKey(t testing.TB, enctype int32) krb.EncryptionKey {
	t.Helper()
	k := krb.EncryptionKey{KeyType: enctype, KeyValue: make([]byte, enctypes[enctype].length)}
	rand.Read(k.KeyValue)
	return k
}

// contextSum is the checksum of RFC 4121, 4.1.1.
func contextSum(flags uint32) krb.Checksum {
	sum := make([]byte, 24)
	binary.LittleEndian.PutUint32(sum, 16)
	binary.LittleEndian.PutUint32(sum[20:], flags)
	return krb.Checksum{CksumType: 0x8003, Checksum: sum}
}

// apReq is the message.
func (f *forged) apReq() []byte {
	f.t.Helper()
	plain, err := asn1.Marshal(f.grant)
	if err != nil {
		f.t.Fatal(err)
	}
	box, err := crypto.GetEncryptedData(asn1tools.AddASNAppTag(plain, asnAppTag.EncTicketPart), f.key, usageTicket, f.version)
	if err != nil {
		f.t.Fatal(err)
	}
	name, _ := krb.ParseSPNString(f.service)
	m, err := messages.NewAPReq(messages.Ticket{TktVNO: 5, Realm: f.realm, SName: name, EncPart: box}, f.seal, f.proof)
	if err != nil {
		f.t.Fatal(err)
	}
	m.APOptions = f.options
	if f.change != nil {
		f.change(&m)
	}
	text, err := m.Marshal()
	if err != nil {
		f.t.Fatal(err)
	}
	return text
}

// krb5 is the token of Kerberos alone.
func (f *forged) krb5() []byte {
	f.t.Helper()
	token, err := wrap(f.inner, append([]byte(f.kind), f.apReq()...))
	if err != nil {
		f.t.Fatal(err)
	}
	return token
}

// spnego is the token of most clients.
func (f *forged) spnego() []byte {
	f.t.Helper()
	return initToken(f.t, []oid{oidKerberos, oidNTLM}, f.krb5(), nil)
}

// mechList is mechTypes.
func mechList(t testing.TB, mechs []oid) []byte {
	t.Helper()
	var b cryptobyte.Builder
	b.AddASN1(der1.SEQUENCE, func(b *cryptobyte.Builder) {
		for _, m := range mechs {
			b.AddASN1(der1.OBJECT_IDENTIFIER, func(b *cryptobyte.Builder) { b.AddBytes([]byte(m)) })
		}
	})
	return built(t, &b)
}

func built(t testing.TB, b *cryptobyte.Builder) []byte {
	t.Helper()
	text, err := b.Bytes()
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// initToken is a NegTokenInit; what is nil is left out.
func initToken(t testing.TB, mechs []oid, token, mic []byte) []byte {
	t.Helper()
	list := mechList(t, mechs)
	var b cryptobyte.Builder
	b.AddASN1(field(0), func(b *cryptobyte.Builder) {
		b.AddASN1(der1.SEQUENCE, func(b *cryptobyte.Builder) {
			b.AddASN1(field(0), func(b *cryptobyte.Builder) { b.AddBytes(list) })
			addOctets(b, 2, token)
			addOctets(b, 3, mic)
		})
	})
	text, err := wrap(oidSPNEGO, built(t, &b))
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func addOctets(b *cryptobyte.Builder, n uint8, text []byte) {
	if text != nil {
		b.AddASN1(field(n), func(b *cryptobyte.Builder) { b.AddASN1OctetString(text) })
	}
}

// answer is a NegTokenResp as a client reads it.
type answer struct {
	state      int
	mech       oid
	token, mic []byte
}

// readAnswer reads the header that a token was answered with.
func readAnswer(t testing.TB, header string) (a answer) {
	t.Helper()
	text, ok := strings.CutPrefix(header, "Negotiate ")
	token, err := base64.StdEncoding.DecodeString(text)
	if !ok || err != nil {
		t.Fatalf("the answer is %q", header)
	}
	outer := newDER(token)
	choice := outer.in(field(1))
	outer.end()
	s := choice.in(der1.SEQUENCE)
	choice.end()
	state := s.in(field(0))
	s.check(state.rest.ReadASN1Enum(&a.state))
	if s.has(field(1)) {
		mech := s.in(field(1))
		a.mech = oid(mech.in(der1.OBJECT_IDENTIFIER).rest)
	}
	a.token, a.mic = s.optional(2), s.optional(3)
	s.end()
	if !outer.good() {
		t.Fatalf("the answer is %x", token)
	}
	return a
}

// openAPRep reads, with gokrb5, the AP-REP in a token of the mechanism.
func (f *forged) openAPRep(token []byte) (part messages.EncAPRepPart) {
	f.t.Helper()
	mech, inner, err := unwrap(token)
	if err != nil || mech != f.inner || len(inner) < 2 || string(inner[:2]) != "\x02\x00" {
		f.t.Fatalf("the answer is %q %x, %v", mech, inner, err)
	}
	var m messages.APRep
	if err := m.Unmarshal(inner[2:]); err != nil {
		f.t.Fatal(err)
	}
	plain, err := crypto.DecryptEncPart(m.EncPart, f.grant.Key, usageAnswer)
	if err != nil {
		f.t.Fatal(err)
	}
	if err := part.Unmarshal(plain); err != nil {
		f.t.Fatal(err)
	}
	return part
}

// entry is one key for a keytab.
type entry struct {
	service, realm, password string
	version                  uint8
	enctype                  int32
}

var good = entry{"HTTP/localhost", realm, password, version, 18}

// writeKeytab writes a keytab, with gokrb5, and gives its path.
func writeKeytab(t testing.TB, entries ...entry) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "http.keytab")
	replaceKeytab(t, path, entries...)
	return path
}

func replaceKeytab(t testing.TB, path string, entries ...entry) {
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

// backend is one with the good keytab.
func backend(t testing.TB, args string) *Backend {
	t.Helper()
	b, err := newBackend(args+",keytab="+writeKeytab(t, good), NewMemory(), nil)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func present(t testing.TB, b *Backend, token []byte) auth.Result {
	return b.Authenticate(t.Context(), auth.Credentials{Token: token, Remote: "192.0.2.1", Conn: "192.0.2.1:4711"})
}

func b64(header string) ([]byte, error) {
	return base64.StdEncoding.DecodeString(strings.TrimPrefix(header, "Negotiate "))
}
