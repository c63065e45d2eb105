package spnego

import (
	"bytes"
	"testing"

	"github.com/jcmturner/gokrb5/v8/messages"

	"github.com/cohortd/cohort/internal/auth"
)

// panicSeeds returns tokens that made gokrb5's parser panic: an empty mechanism list, and ciphertexts shorter than
// their checksum.
func panicSeeds(t testing.TB) [][]byte {
	short := func(change func(*messages.APReq)) []byte {
		return newTestToken(t, func(f *testToken) { f.change = change }).spnego()
	}
	return [][]byte{
		initToken(t, nil, []byte("x"), nil),
		initToken(t, nil, newTestToken(t).krb5(), nil),
		short(func(m *messages.APReq) { m.Ticket.EncPart.Cipher = []byte("short") }),
		short(func(m *messages.APReq) { m.Ticket.EncPart.Cipher = nil }),
		short(func(m *messages.APReq) { m.EncryptedAuthenticator.Cipher = []byte("short") }),
		short(func(m *messages.APReq) { m.Ticket.SName.NameString = nil }),
	}
}

// No token may cause a panic or authenticate a user other than the one in the ticket.
func FuzzToken(f *testing.F) {
	for _, token := range panicSeeds(f) {
		f.Add(token)
	}
	alice := newTestToken(f)

	for _, token := range [][]byte{
		alice.spnego(), alice.krb5(), initToken(f, []oid{oidMSKerberos, oidKerberos}, alice.krb5(), []byte("mic")),
		initToken(f, []oid{oidNTLM, oidKerberos}, []byte("NTLMSSP\x00\x01"), nil), must(marshalNegTokenResp(1, oidKerberos, alice.krb5(), []byte("mic"))),
	} {
		f.Add(token)
	}

	b := newTestBackend(f, "HTTP@localhost")
	f.Fuzz(func(t *testing.T, token []byte) {
		switch got := authenticate(t, b, token); {
		case got.Outcome == auth.Accept && got.User != "alice@TEST.LOCAL":
			t.Errorf("%x gives %+v", token, got)
		case got.Outcome != auth.Accept && got.User != "", got.Outcome == auth.Reject && got.WWWAuthenticate != "", got.Outcome == auth.Unavailable:
			t.Errorf("%x gives %+v", token, got)
		}
	})
}

// Decrypted data comes from the KDC or from a client with a ticket, and is parsed as untrusted input too.
func FuzzDecryptedParts(f *testing.F) {
	alice := newTestToken(f)
	key := encryptionKey{18, alice.ticket.Key.KeyValue}
	for _, s := range []struct {
		usage uint32
		what  func(apReq) encryptedData
		key   []byte
	}{
		{usageTicket, func(m apReq) encryptedData { return m.ticket }, alice.key.KeyValue},
		{usageAuthenticator, func(m apReq) encryptedData { return m.authenticator }, key.value},
	} {
		m := must(parseAPReq(alice.apReq()))
		key.value = s.key
		f.Add(must(gokrb5Crypto{}.decrypt(key, s.usage, s.what(m).cipher)))
	}

	f.Fuzz(func(t *testing.T, plain []byte) {
		if g, err := parseEncTicketPart(plain); err == nil && g.end.IsZero() {
			t.Errorf("%x parsed as a ticket without an end time", plain)
		}
		if a, err := parseAuthenticator(plain); err == nil && (a.seconds.IsZero() || a.micros < 0 || a.micros >= 1e6) {
			t.Errorf("%x parsed with an invalid timestamp: %+v", plain, a)
		}
	})
}

func FuzzKeytab(f *testing.F) {
	f.Add(append([]byte{5, 2}, rawEntry(7, nil)...))
	f.Add(append([]byte{5, 2}, rawEntry(7, []byte{0, 0, 1, 7})...))
	f.Add([]byte{5, 2, 0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0})
	f.Fuzz(func(t *testing.T, text []byte) {
		all, err := parseKeytab(text)
		for _, k := range all {
			if len(k.key.value) > len(text) || err != nil {
				t.Errorf("%x gives %+v, %v", text, all, err)
			}
		}
	})
}

// Every truncation and every bit flip invalidates a token, except in 48 bits that are not integrity-protected: 31 bits
// of the options (all but use-session-key), the service's name type, the session key's kvno, and the bit that
// distinguishes the Microsoft Kerberos OID. None of them changes the client's identity.
func TestTruncatedAndBitFlippedTokens(t *testing.T) {
	b := newTestBackend(t, "HTTP@localhost")
	token := newTestToken(t, func(f *testToken) { f.authenticator.Cksum = gssChecksum(0) }).krb5()
	present := func(token []byte) auth.Result {
		b.replays = NewLocalReplayCache()
		return authenticate(t, b, token)
	}

	if got := present(token); got.Outcome != auth.Accept {
		t.Fatal(got)
	}
	for n := range token {
		if got := present(token[:n]); got.Outcome != auth.Reject {
			t.Errorf("the first %d of %d bytes are %+v", n, len(token), got)
		}
	}

	unsigned := 0
	for i := range token {
		for bit := range 8 {
			other := bytes.Clone(token)
			other[i] ^= 1 << bit
			got := present(other)
			if got.Outcome == auth.Accept {
				unsigned++
			}

			if got.Outcome == auth.Unavailable || got.Outcome == auth.Accept && got.User != "alice@TEST.LOCAL" {
				t.Errorf("bit %d of byte %d of %x flipped: result is %+v", bit, i, token, got)
			}
		}
	}

	if unsigned != 31+8+8+1 {
		t.Errorf("%d bits can be changed, want 48", unsigned)
	}
}
