package spnego

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jcmturner/gofork/encoding/asn1"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/jcmturner/gokrb5/v8/test/testdata"
	krb "github.com/jcmturner/gokrb5/v8/types"

	"github.com/cohortd/cohort/internal/auth"
)

// windowsPAC returns a PAC that a Windows domain controller issued for testuser1, and the key of its service.
func windowsPAC(t testing.TB) (text []byte, serviceKey encryptionKey) {
	t.Helper()
	text, err1 := hex.DecodeString(testdata.MarshaledPAC_AD_WIN2K_PAC)
	keys, err2 := hex.DecodeString(testdata.KEYTAB_SYSHTTP_TEST_GOKRB5)
	kt := keytab.New()
	err3 := kt.Unmarshal(keys)
	name, _ := krb.ParseSPNString("sysHTTP")
	k, _, err4 := kt.GetEncryptionKey(name, "TEST.GOKRB5", 2, 18)

	for _, err := range []error{err1, err2, err3, err4} {
		if err != nil {
			t.Fatal(err)
		}
	}
	return text, encryptionKey{k.KeyType, k.KeyValue}
}

// putKey replaces the first key in a keytab.
func putKey(t testing.TB, path string, k encryptionKey) {
	t.Helper()
	kt, err := keytab.Load(path)
	if err != nil {
		t.Fatal(err)
	}

	kt.Entries[0].Key = krb.EncryptionKey{KeyType: k.enctype, KeyValue: k.value}
	text, err := kt.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

// pacAuthzData wraps a PAC in AD-IF-RELEVANT, as a KDC does (RFC 4120, section 5.2.6.1).
func pacAuthzData(t testing.TB, pac []byte) krb.AuthorizationData {
	t.Helper()
	inner, err := asn1.Marshal(krb.AuthorizationData{{ADType: 128, ADData: pac}})
	if err != nil {
		t.Fatal(err)
	}
	return krb.AuthorizationData{{ADType: 1, ADData: inner}}
}

const domain = "S-1-5-21-3167651404-3865080224-2280184895"

// REMOTE_GROUPS contains only groups that a domain controller has signed for this client.
func TestPACGroupsRequireValidSignature(t *testing.T) {
	text, serviceKey := windowsPAC(t)
	path := writeKeytab(t, validEntry)
	putKey(t, path, serviceKey)
	b, err := newBackend("HTTP@localhost,pac_groups=on,keytab="+path, NewLocalReplayCache(), nil)
	if err != nil {
		t.Fatal(err)
	}

	changed := bytes.Clone(text)
	changed[len(changed)/2] ^= 1
	for name, tt := range map[string]struct {
		user string
		data krb.AuthorizationData
		want string
	}{
		"of this client":   {"testuser1", pacAuthzData(t, text), "accepted [513 1108 1109 1115 1116 1114 1111]"},
		"of another":       {"alice", pacAuthzData(t, text), `ticket PAC belongs to a different login (client "testuser1")`},
		"changed":          {"testuser1", pacAuthzData(t, changed), "ticket PAC has an invalid signature: wrong key or modified data"},
		"none":             {"testuser1", nil, "accepted []"},
		"other data":       {"testuser1", krb.AuthorizationData{{ADType: 1, ADData: []byte{0x30, 0}}}, "accepted []"},
		"damaged data":     {"testuser1", krb.AuthorizationData{{ADType: 1, ADData: []byte("x")}}, "ticket has malformed authorization data"},
		"forged PAC first": {"testuser1", append(pacAuthzData(t, changed), pacAuthzData(t, text)...), "ticket PAC has an invalid signature: wrong key or modified data"},
	} {
		f := newTestToken(t, func(f *testToken) {
			f.key = krb.EncryptionKey{KeyType: serviceKey.enctype, KeyValue: serviceKey.value}
			f.ticket.CName, f.authenticator.CName = principal(tt.user), principal(tt.user)
			f.ticket.AuthTime = time.Date(2017, 5, 6, 15, 53, 11, 0, time.UTC)
			f.ticket.AuthorizationData = tt.data
		})

		got := authenticate(t, b, f.spnego())
		text := got.Reason
		if got.Outcome == auth.Accept {
			text = strings.ReplaceAll(fmt.Sprint("accepted ", got.Groups), domain+"-", "")
		}
		if text != tt.want {
			t.Errorf("%s: %s, want %s", name, text, tt.want)
		}
	}
}

// A change to any byte of a PAC is detected, except in the KDC signature, which only the KDC can verify.
func TestPACSignatureDetectsChangedBytes(t *testing.T) {
	text, serviceKey := windowsPAC(t)
	buffers, _ := splitPAC(text)
	unseen := 0
	for i := range text {
		changed := bytes.Clone(text)
		changed[i] ^= 0x55
		if _, err := verifyPAC(gokrb5Crypto{}, serviceKey, changed); err == nil {
			unseen++
		}
	}

	if want := len(buffers[pacKDCChecksum]) - 4; unseen > want || unseen == 0 {
		t.Errorf("%d bytes can be changed, want the %d of the KDC's signature at most", unseen, want)
	}
}

// A client can have arbitrary data added to its ticket, so the PAC parser must handle any input.
func FuzzPAC(f *testing.F) {
	text, serviceKey := windowsPAC(f)
	f.Add(text)
	f.Add(text[:8])
	f.Fuzz(func(t *testing.T, changed []byte) {
		buffers, err := verifyPAC(gokrb5Crypto{}, serviceKey, changed)
		if err == nil && len(buffers) > len(changed)/16 {
			t.Errorf("%x has %d buffers", changed, len(buffers))
		}
	})
}
