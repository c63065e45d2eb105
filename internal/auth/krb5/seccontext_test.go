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

// newClientWithTicket returns a Client with a cached ticket for service.
func newClientWithTicket() *Client {
	t := ticket{key: key(1), expires: time.Now().Add(time.Hour)}
	t.Realm, t.SName = "TEST.LOCAL", types.NewPrincipalName(nameType, service)
	return &Client{name: "proxy", realm: "TEST.LOCAL", tickets: map[string]ticket{service: t}}
}

// fakeAcceptor builds the server's tokens for a SecContext.
type fakeAcceptor struct {
	*SecContext
	serviceKey types.EncryptionKey // the ticket's session key, unless the server is an impostor
	timeOffset time.Duration
}

// apRepToken returns the server's AP-REP token.
func (a fakeAcceptor) apRepToken(t testing.TB) []byte {
	t.Helper()
	part := messages.EncAPRepPart{CTime: a.authenticator.CTime.Add(a.timeOffset).Truncate(time.Second), Cusec: a.authenticator.Cusec, Subkey: key(2)}
	text, err := asn1.Marshal(part)
	if err != nil {
		t.Fatal(err)
	}

	sealed, err := crypto.GetEncryptedData(asn1tools.AddASNAppTag(text, asnAppTag.EncAPRepPart), a.serviceKey, keyusage.AP_REP_ENCPART, 0)
	if err != nil {
		t.Fatal(err)
	}
	if text, err = asn1.Marshal(messages.APRep{PVNO: 5, MsgType: 15, EncPart: sealed}); err != nil {
		t.Fatal(err)
	}

	var b cryptobyte.Builder
	b.AddASN1(gssTokenTag, func(b *cryptobyte.Builder) {
		b.AddBytes(krb5OID)
		b.AddUint16(tokenIDAPRep)
		b.AddBytes(asn1tools.AddASNAppTag(text, asnAppTag.APREP))
	})
	return b.BytesOrPanic()
}

// securityLayerToken returns the server's offer of security layers, rotated by rrc bytes as Windows servers do.
func (a fakeAcceptor) securityLayerToken(t testing.TB, layers []byte, rrc int) []byte {
	t.Helper()
	header := []byte{5, 4, flagSentByAcceptor | flagAcceptorSubkey, 0xff, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7}
	k := key(2)
	sum, err := (&SecContext{key: &k}).checksum(layers, header, keyusage.GSSAPI_ACCEPTOR_SEAL)
	if err != nil {
		t.Fatal(err)
	}
	body := append(bytes.Clone(layers), sum...)
	rrc %= len(body)
	binary.BigEndian.PutUint16(header[4:], uint16(len(sum)))
	binary.BigEndian.PutUint16(header[6:], uint16(rrc))
	return append(append(header, body[len(body)-rrc:]...), body[:len(body)-rrc]...)
}

// bind drives a SecContext as go-ldap does, against a server that sends the given tokens and then reports success.
func bind(l *SecContext, answers ...func() []byte) error {
	_, _, err := l.InitSecContext("", nil)
	for i, input := range answers {
		switch {
		case err != nil:
		case i == 0:
			_, _, err = l.InitSecContext("", input())
		default:
			_, err = l.NegotiateSaslAuth(input(), "")
		}
	}
	return err
}

// A login fails unless the server proves that it has the service key, even if it reports success.
func TestLoginRequiresMutualAuthentication(t *testing.T) {
	all := []byte{7, 0, 16, 0}
	for name, tt := range map[string]struct {
		bind func(s fakeAcceptor) error
		want string
	}{
		"a good server": {func(s fakeAcceptor) error {
			return bind(s.SecContext, func() []byte { return s.apRepToken(t) }, func() []byte { return s.securityLayerToken(t, all, 0) })
		}, ""},
		"rotated Wrap token": {func(s fakeAcceptor) error {
			return bind(s.SecContext, func() []byte { return s.apRepToken(t) }, func() []byte { return s.securityLayerToken(t, all, 28) })
		}, ""},
		"success without AP-REP":               {func(s fakeAcceptor) error { return bind(s.SecContext) }, "without completing mutual authentication"},
		"success without security layer offer": {func(s fakeAcceptor) error { return bind(s.SecContext, func() []byte { return s.apRepToken(t) }) }, "without completing mutual authentication"},
		"empty AP-REP":                         {func(s fakeAcceptor) error { return bind(s.SecContext, func() []byte { return nil }) }, "sent no AP-REP"},
		"offer before AP-REP": {func(s fakeAcceptor) error {
			_, _, _ = s.InitSecContext("", nil)
			_, err := s.NegotiateSaslAuth(s.securityLayerToken(t, all, 0), "")
			return err
		}, "sent no AP-REP"},
		"server without the key": {func(s fakeAcceptor) error {
			s.serviceKey = key(3)
			return bind(s.SecContext, func() []byte { return s.apRepToken(t) })
		}, "cannot decrypt AP-REP"},
		"replayed AP-REP": {func(s fakeAcceptor) error {
			s.timeOffset = -time.Minute
			return bind(s.SecContext, func() []byte { return s.apRepToken(t) })
		}, "does not match the request"},
		"security layer required": {func(s fakeAcceptor) error {
			return bind(s.SecContext, func() []byte { return s.apRepToken(t) }, func() []byte { return s.securityLayerToken(t, []byte{6, 0, 16, 0}, 0) })
		}, "use TLS instead"},
		"tampered offer": {func(s fakeAcceptor) error {
			return bind(s.SecContext, func() []byte { return s.apRepToken(t) }, func() []byte {
				offer := s.securityLayerToken(t, all, 0)
				offer[wrapHeaderLen] ^= 1
				return offer
			})
		}, "malformed"},
		"reflected token": {func(s fakeAcceptor) error {
			return bind(s.SecContext, func() []byte { return s.apRepToken(t) }, func() []byte {
				own, err := s.wrap(all)
				if err != nil {
					t.Fatal(err)
				}
				return own
			})
		}, "malformed"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newClientWithTicket()
			err := c.Login(context.Background(), service, func(l *SecContext) error { return tt.bind(fakeAcceptor{SecContext: l, serviceKey: key(1)}) })
			if tt.want == "" && err != nil || tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)) {
				t.Errorf("Login = %v, want ...%s", err, tt.want)
			}
			if _, kept := c.tickets[service]; kept != (err == nil) {
				t.Errorf("the ticket is kept: %t, after %v", kept, err)
			}
		})
	}
}

// FuzzServerTokens checks that arbitrary server tokens never complete a login.
func FuzzServerTokens(f *testing.F) {
	_ = newClientWithTicket().Login(context.Background(), service, func(l *SecContext) error {
		s := fakeAcceptor{SecContext: l, serviceKey: key(1)}
		f.Add(s.apRepToken(f), s.securityLayerToken(f, []byte{7, 0, 16, 0}, 28))
		return nil
	})

	f.Add([]byte{}, []byte{5, 4, 1, 0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1})
	f.Fuzz(func(t *testing.T, shown, offer []byte) {
		err := newClientWithTicket().Login(context.Background(), service, func(l *SecContext) error {
			err := bind(l, func() []byte { return shown })
			own := key(2)
			l.key = &own // continue as if the AP-REP had been valid
			if _, err := l.NegotiateSaslAuth(offer, ""); err == nil {
				if text, _ := l.unwrap(offer); string(text) != "\x07\x00\x10\x00" {
					t.Errorf("offer %x was accepted with payload %x", offer, text)
				}
			}
			return err
		})
		if err == nil {
			t.Errorf("%x logs in", shown)
		}
	})
}

// FuzzKeytab checks that a malformed keytab causes no panic and that errors do not leak its contents.
func FuzzKeytab(f *testing.F) {
	f.Add([]byte("\x05\x02\x00\x00\x00\x05abcde"))
	f.Add([]byte("\x05\x01\xff\xff\xff\xf0"))
	f.Fuzz(func(t *testing.T, text []byte) {
		path := filepath.Join(t.TempDir(), "keytab")
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := readKeytab(path).Value(); err != nil && strings.Contains(err.Error(), "abcde") {
			t.Errorf("error contains keytab contents: %v", err)
		}
	})
}
