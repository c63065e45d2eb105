package krb5

import (
	"bytes"
	"context"
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jcmturner/gofork/encoding/asn1"
	"github.com/jcmturner/gokrb5/v8/asn1tools"
	"github.com/jcmturner/gokrb5/v8/crypto"
	"github.com/jcmturner/gokrb5/v8/iana/asnAppTag"
	"github.com/jcmturner/gokrb5/v8/iana/etypeID"
	"github.com/jcmturner/gokrb5/v8/iana/keyusage"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"
	"golang.org/x/crypto/cryptobyte"
)

const service = "ldap/localhost"

func key(b byte) types.EncryptionKey {
	return types.EncryptionKey{KeyType: etypeID.AES256_CTS_HMAC_SHA1_96, KeyValue: bytes.Repeat([]byte{b}, 32)}
}

// withTicket is a Client that has one for the service.
func withTicket() *Client {
	t := ticket{key: key(1), end: time.Now().Add(time.Hour)}
	t.Realm, t.SName = "TEST.LOCAL", types.NewPrincipalName(nameType, service)
	return &Client{name: "proxy", realm: "TEST.LOCAL", tickets: map[string]ticket{service: t}}
}

// server is the other side of a Login, as far as it must be there for one.
type server struct {
	*Login
	has  types.EncryptionKey // the key of the ticket, unless it is another server
	late time.Duration
}

// shows is the AP-REP.
func (s server) shows(t testing.TB) []byte {
	t.Helper()
	part := messages.EncAPRepPart{CTime: s.proof.CTime.Add(s.late).Truncate(time.Second), Cusec: s.proof.Cusec, Subkey: key(2)}
	text, err := asn1.Marshal(part)
	if err != nil {
		t.Fatal(err)
	}
	sealed, err := crypto.GetEncryptedData(asn1tools.AddASNAppTag(text, asnAppTag.EncAPRepPart), s.has, keyusage.AP_REP_ENCPART, 0)
	if err != nil {
		t.Fatal(err)
	}
	if text, err = asn1.Marshal(messages.APRep{PVNO: 5, MsgType: 15, EncPart: sealed}); err != nil {
		t.Fatal(err)
	}
	var b cryptobyte.Builder
	b.AddASN1(framed, func(b *cryptobyte.Builder) {
		b.AddBytes(mechanism)
		b.AddUint16(reply)
		b.AddBytes(asn1tools.AddASNAppTag(text, asnAppTag.APREP))
	})
	return b.BytesOrPanic()
}

// offers is its list of layers, turned as servers of Windows do it.
func (s server) offers(t testing.TB, layers []byte, turned int) []byte {
	t.Helper()
	head := []byte{5, 4, fromAcceptor | withSubkey, 0xff, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7}
	k := key(2)
	sum, err := (&Login{key: &k}).sum(layers, head, keyusage.GSSAPI_ACCEPTOR_SEAL)
	if err != nil {
		t.Fatal(err)
	}
	body := append(bytes.Clone(layers), sum...)
	turned %= len(body)
	binary.BigEndian.PutUint16(head[4:], uint16(len(sum)))
	binary.BigEndian.PutUint16(head[6:], uint16(turned))
	return append(append(head, body[len(body)-turned:]...), body[:len(body)-turned]...)
}

// bind is what go-ldap does, with a server that sends these answers and then lets in.
func bind(l *Login, answers ...func() []byte) error {
	_, _, err := l.InitSecContext("", nil)
	for i, answer := range answers {
		switch {
		case err != nil:
		case i == 0:
			_, _, err = l.InitSecContext("", answer())
		default:
			_, err = l.NegotiateSaslAuth(answer(), "")
		}
	}
	return err
}

// Whoever has not the key of the service is no server of ours, whatever it says.
func TestLogin(t *testing.T) {
	all := []byte{7, 0, 16, 0}
	for name, tt := range map[string]struct {
		bind func(s server) error
		want string
	}{
		"a good server": {func(s server) error {
			return bind(s.Login, func() []byte { return s.shows(t) }, func() []byte { return s.offers(t, all, 0) })
		}, ""},
		"one that turns what it signs": {func(s server) error {
			return bind(s.Login, func() []byte { return s.shows(t) }, func() []byte { return s.offers(t, all, 28) })
		}, ""},
		"one that lets in at once":          {func(s server) error { return bind(s.Login) }, "without having shown"},
		"one that lets in without an offer": {func(s server) error { return bind(s.Login, func() []byte { return s.shows(t) }) }, "without having shown"},
		"one that shows nothing":            {func(s server) error { return bind(s.Login, func() []byte { return nil }) }, "does not show"},
		"one that goes on without having shown it": {func(s server) error {
			_, _, _ = s.InitSecContext("", nil)
			_, err := s.NegotiateSaslAuth(s.offers(t, all, 0), "")
			return err
		}, "does not show"},
		"one without the key": {func(s server) error {
			s.has = key(3)
			return bind(s.Login, func() []byte { return s.shows(t) })
		}, "not the one that the ticket is for"},
		"an answer to an earlier login": {func(s server) error {
			s.late = -time.Minute
			return bind(s.Login, func() []byte { return s.shows(t) })
		}, "to another login"},
		"one that must protect the connection": {func(s server) error {
			return bind(s.Login, func() []byte { return s.shows(t) }, func() []byte { return s.offers(t, []byte{6, 0, 16, 0}, 0) })
		}, "only TLS does"},
		"an offer that was changed": {func(s server) error {
			return bind(s.Login, func() []byte { return s.shows(t) }, func() []byte {
				offer := s.offers(t, all, 0)
				offer[headLength] ^= 1
				return offer
			})
		}, "damaged"},
		"our own token": {func(s server) error {
			return bind(s.Login, func() []byte { return s.shows(t) }, func() []byte {
				own, err := s.wrap(all)
				if err != nil {
					t.Fatal(err)
				}
				return own
			})
		}, "damaged"},
	} {
		t.Run(name, func(t *testing.T) {
			c := withTicket()
			err := c.Login(context.Background(), service, func(l *Login) error { return tt.bind(server{Login: l, has: key(1)}) })
			if tt.want == "" && err != nil || tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)) {
				t.Errorf("Login = %v, want ...%s", err, tt.want)
			}
			if _, kept := c.tickets[service]; kept != (err == nil) {
				t.Errorf("the ticket is kept: %t, after %v", kept, err)
			}
		})
	}
}

// FuzzAnswers has a server send anything: it never gets as far as a login.
func FuzzAnswers(f *testing.F) {
	_ = withTicket().Login(context.Background(), service, func(l *Login) error {
		s := server{Login: l, has: key(1)}
		f.Add(s.shows(f), s.offers(f, []byte{7, 0, 16, 0}, 28))
		return nil
	})
	f.Add([]byte{}, []byte{5, 4, 1, 0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1})
	f.Fuzz(func(t *testing.T, shown, offer []byte) {
		err := withTicket().Login(context.Background(), service, func(l *Login) error {
			err := bind(l, func() []byte { return shown })
			own := key(2)
			l.key = &own // as if that had been right
			if _, err := l.NegotiateSaslAuth(offer, ""); err == nil {
				if text, _ := l.unwrap(offer); string(text) != "\x07\x00\x10\x00" {
					t.Errorf("the offer %x counts, for %x", offer, text)
				}
			}
			return err
		})
		if err == nil {
			t.Errorf("%x logs in", shown)
		}
	})
}

// FuzzKeytab reads damaged ones.
func FuzzKeytab(f *testing.F) {
	f.Add([]byte("\x05\x02\x00\x00\x00\x05abcde"))
	f.Add([]byte("\x05\x01\xff\xff\xff\xf0"))
	f.Fuzz(func(t *testing.T, text []byte) {
		path := filepath.Join(t.TempDir(), "keytab")
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := readKeytab(path).Value(); err != nil && strings.Contains(err.Error(), "abcde") {
			t.Errorf("the error has the file in it: %v", err)
		}
	})
}
