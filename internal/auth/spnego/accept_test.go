package spnego

import (
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/jcmturner/gokrb5/v8/messages"
	krb "github.com/jcmturner/gokrb5/v8/types"

	"github.com/cohortd/cohort/internal/auth"
)

// What a good ticket comes to, however it is wrapped.
func TestValidTokensAreAccepted(t *testing.T) {
	for name, tt := range map[string]struct {
		args   string
		change func(*testToken)
		wrap   func(*testToken) []byte
		user   string // "": alice@TEST.LOCAL
	}{
		"as most clients do": {},
		"Kerberos alone":     {wrap: (*testToken).krb5},
		"the name of Windows": {wrap: func(f *testToken) []byte {
			return initToken(t, []oid{oidMSKerberos, oidKerberos, oidNTLM}, f.krb5(), nil)
		}},
		"that name inside":      {change: func(f *testToken) { f.inner = oidMSKerberos }},
		"without mutual":        {change: func(f *testToken) { f.authenticator.Cksum = gssChecksum(0) }},
		"mutual by the options": {change: func(f *testToken) { f.authenticator.Cksum = gssChecksum(0); krb.SetFlag(&f.options, optionMutual) }},
		"a delegated ticket": {change: func(f *testToken) {
			f.authenticator.Cksum.Checksum = append(f.authenticator.Cksum.Checksum, 1, 0, 0, 0)
		}},
		"an answer to Continue":  {wrap: func(f *testToken) []byte { return must(marshalNegTokenResp(1, "", f.krb5(), nil)) }},
		"any host of the keytab": {args: "HTTP"},
		"no name at all":         {args: ""},
		"no version of the key":  {change: func(f *testToken) { f.version = 0 }},
		"a version of 32 bits":   {change: func(f *testToken) { f.version = version + 256 }},
		"no starttime":           {change: func(f *testToken) { f.ticket.StartTime = time.Time{} }},
		"no renewal":             {change: func(f *testToken) { f.ticket.RenewTill = time.Time{} }},
		"nearly over":            {change: func(f *testToken) { f.ticket.EndTime = time.Now().UTC().Add(-maxClockSkew + 10*time.Second) }},
		"hardly begun":           {change: func(f *testToken) { f.ticket.StartTime = time.Now().UTC().Add(maxClockSkew - 10*time.Second) }},
		"a clock that is late":   {change: func(f *testToken) { f.authenticator.CTime = f.authenticator.CTime.Add(-maxClockSkew + 10*time.Second) }},
		"a clock that is early":  {change: func(f *testToken) { f.authenticator.CTime = f.authenticator.CTime.Add(maxClockSkew - 10*time.Second) }},
		"a subkey":               {change: func(f *testToken) { f.authenticator.SubKey = randomKey(t, 17) }},
		"no sequence number":     {change: func(f *testToken) { f.authenticator.SeqNumber = 0 }},
		"one with a sign":        {change: func(f *testToken) { f.authenticator.SeqNumber = -5 }},
		"aes128":                 {change: func(f *testToken) { f.ticket.Key = randomKey(t, 17) }},
		"aes128 with SHA-2":      {change: func(f *testToken) { f.ticket.Key = randomKey(t, 19) }},
		"aes256 with SHA-2":      {change: func(f *testToken) { f.ticket.Key = randomKey(t, 20) }},
		"its own address": {change: func(f *testToken) {
			f.ticket.CAddr = krb.HostAddresses{{AddrType: 2, Address: []byte{10, 0, 0, 1}}, {AddrType: 2, Address: []byte{192, 0, 2, 1}}}
		}},
		"of no importance": {change: func(f *testToken) {
			f.ticket.AuthorizationData = authzDataOfType(1)
			f.authenticator.AuthorizationData = authzDataOfType(1)
		}},
		"through checked realms": {change: func(f *testToken) {
			f.ticket.Transited = transited
			krb.SetFlag(&f.ticket.Flags, flagTransitedPolicyChecked)
		}},
		"another realm":     {change: withClient("OTHER.LOCAL", "alice"), user: "alice@OTHER.LOCAL"},
		"its realm":         {args: "HTTP@localhost,realm=OTHER.LOCAL", change: withClient("OTHER.LOCAL", "alice"), user: "alice@OTHER.LOCAL"},
		"without its realm": {args: "HTTP@localhost,realm=TEST.LOCAL,strip_realm=1", user: "alice"},
		"two parts":         {change: withClient(realm, "alice", "admin"), user: "alice/admin@TEST.LOCAL"},
		"separators in it":  {change: withClient(realm, `a/b@c\d`), user: `a\/b\@c\\d@TEST.LOCAL`},
		"beyond ASCII":      {change: withClient(realm, "jürgen"), user: "jürgen@TEST.LOCAL"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTestToken(t)
			if tt.change != nil {
				f = newTestToken(t, tt.change)
			}
			token := f.spnego()
			if tt.wrap != nil {
				token = tt.wrap(f)
			}
			args := tt.args
			if args == "" && name != "no name at all" {
				args = "HTTP@localhost"
			}
			got := authenticate(t, newTestBackend(t, args), token)
			want := tt.user
			if want == "" {
				want = "alice@TEST.LOCAL"
			}
			if got.Outcome != auth.Accept || got.User != want || got.Reason != "" {
				t.Errorf("it is %v, %q: %s; want %q accepted", got.Outcome, got.User, got.Reason, want)
			}
		})
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// withClient makes the ticket another client's.
func withClient(realm string, parts ...string) func(*testToken) {
	return func(f *testToken) {
		f.ticket.CRealm, f.ticket.CName = realm, principal(parts...)
		f.authenticator.CRealm, f.authenticator.CName = realm, principal(parts...)
	}
}

func authzDataOfType(kind int32) krb.AuthorizationData {
	return krb.AuthorizationData{{ADType: kind, ADData: []byte("x")}}
}

var transited = messages.TransitedEncoding{TRType: 1, Contents: []byte("MIDDLE.LOCAL")}

// Whatever is wrong with a ticket, or with what is around it, keeps out: each is refused for its own reason, so
// that no check stands in for another one.
func TestInvalidTokensAreRejected(t *testing.T) {
	for name, tt := range map[string]struct {
		args   string
		change func(*testToken)
		wrap   func(*testToken) []byte
		want   auth.Outcome
		reason string
	}{
		"NTLM":                {wrap: literalToken("NTLMSSP\x00\x01\x00\x00\x00"), reason: "the client has no ticket"},
		"NTLM in SPNEGO":      {wrap: func(*testToken) []byte { return initToken(t, []oid{oidNTLM}, []byte("NTLMSSP\x00\x01"), nil) }, reason: "the client has no ticket"},
		"NTLM as Kerberos":    {wrap: func(*testToken) []byte { return initToken(t, []oid{oidKerberos}, []byte("NTLMSSP\x00\x03"), nil) }, reason: "the client has no ticket"},
		"NTLM as an answer":   {wrap: func(*testToken) []byte { return must(marshalNegTokenResp(1, "", []byte("NTLMSSP\x00\x03"), nil)) }, reason: "the client has no ticket"},
		"NegoEx":              {wrap: func(f *testToken) []byte { return initToken(t, []oid{oidNegoEx}, f.krb5(), nil) }, reason: "NegoEx"},
		"IAKERB":              {change: func(f *testToken) { f.inner = oidIAKERB }, wrap: (*testToken).krb5, reason: "IAKERB"},
		"IAKERB inside":       {change: func(f *testToken) { f.inner = oidIAKERB }, reason: "IAKERB"},
		"user to user inside": {change: func(f *testToken) { f.inner = oidUserUser }, reason: "user to user"},
		"SPNEGO in SPNEGO":    {wrap: func(f *testToken) []byte { return initToken(t, []oid{oidKerberos}, f.spnego(), nil) }, reason: "SPNEGO"},
		"no mechanism":        {wrap: func(f *testToken) []byte { return initToken(t, nil, f.krb5(), nil) }, reason: "damaged"},
		"an AP-REP":           {change: func(f *testToken) { f.kind = "\x02\x00" }, reason: "no AP-REQ"},
		"a KRB-ERROR":         {change: func(f *testToken) { f.kind = "\x03\x00" }, reason: "no AP-REQ"},
		"an empty answer":     {wrap: func(*testToken) []byte { return must(marshalNegTokenResp(1, "", nil, nil)) }, reason: "not asked"},
		"an answer of NTLM":   {wrap: func(f *testToken) []byte { return must(marshalNegTokenResp(1, oidNTLM, f.krb5(), nil)) }, reason: "damaged"},
		"nothing":             {wrap: literalToken(""), reason: "damaged"},
		"garbage":             {wrap: literalToken("garbage"), reason: "damaged"},
		"bytes behind it":     {wrap: func(f *testToken) []byte { return append(f.spnego(), 0) }, reason: "damaged"},
		"bytes behind AP-REQ": {wrap: func(f *testToken) []byte {
			return must(wrapGSSToken(oidKerberos, append(append([]byte(f.kind), f.apReq()...), 5, 0)))
		}, reason: "damaged"},

		"another service": {change: func(f *testToken) { f.service = "HTTP/other" }, reason: `is for "HTTP/other"`},
		"another service by name": {change: func(f *testToken) {
			f.service, f.key = "HTTP/other", passwordKey(t, "HTTP/localhost", realm, password, 18)
		}, reason: `is for "HTTP/other"`},
		"another kind of service": {args: "HTTP", change: func(f *testToken) { f.service = "host/localhost" }, reason: `is for "host/localhost"`},
		"a name of one part":      {args: "HTTP", change: func(f *testToken) { f.service = "HTTP" }, reason: `is for "HTTP"`},
		"the name alone":          {change: func(f *testToken) { f.key = passwordKey(t, "HTTP/other", realm, password, 18) }, reason: "sealed with another key"},
		"another key":             {change: func(f *testToken) { f.key = passwordKey(t, f.service, realm, "stale", 18) }, reason: "ticket is sealed with another key"},
		"another realm's service": {change: func(f *testToken) { f.realm = "OTHER.LOCAL" }, reason: `in realm "OTHER.LOCAL"`},
		"another version":         {change: func(f *testToken) { f.version = 4 }, reason: "sealed with version 4 of the key, and the keytab has [3]"},
		"an enctype without key":  {change: func(f *testToken) { f.enctype = 17 }, reason: "no key"},
		"rc4":                     {change: func(f *testToken) { f.enctype = 23 }, reason: "rc4-hmac is too weak"},
		"des3":                    {change: func(f *testToken) { f.enctype = 16 }, reason: "des3-cbc-sha1 is too weak"},
		"des":                     {change: func(f *testToken) { f.change = func(m *messages.APReq) { m.Ticket.EncPart.EType = 3 } }, reason: "encryption type 3 is not known"},
		"an rc4 session":          {change: func(f *testToken) { f.ticket.Key = randomKey(t, 23) }, reason: "rc4-hmac is too weak"},
		"an rc4 subkey":           {change: func(f *testToken) { f.authenticator.SubKey = randomKey(t, 23) }, reason: "rc4-hmac is too weak"},
		"a short session key": {change: func(f *testToken) {
			f.authenticatorKey = f.ticket.Key
			f.ticket.Key.KeyValue = f.ticket.Key.KeyValue[:16]
		}, reason: "has 16 bytes"},
		"a short subkey": {change: func(f *testToken) { f.authenticator.SubKey = krb.EncryptionKey{KeyType: 18, KeyValue: []byte("short")} }, reason: "has 5 bytes"},
		"a short ticket": {change: func(f *testToken) { f.change = func(m *messages.APReq) { m.Ticket.EncPart.Cipher = make([]byte, 28) } }, reason: "ticket is too short"},
		"a short authenticator": {change: func(f *testToken) {
			f.change = func(m *messages.APReq) { m.EncryptedAuthenticator.Cipher = make([]byte, 28) }
		}, reason: "authenticator is too short"},
		"an enctype that lies":    {change: func(f *testToken) { f.change = func(m *messages.APReq) { m.EncryptedAuthenticator.EType = 17 } }, reason: "its key is of"},
		"a bit of the ticket":     {change: func(f *testToken) { f.change = func(m *messages.APReq) { m.Ticket.EncPart.Cipher[40] ^= 1 } }, reason: "ticket is sealed with another key, or was changed"},
		"a bit of the proof":      {change: func(f *testToken) { f.change = func(m *messages.APReq) { m.EncryptedAuthenticator.Cipher[40] ^= 1 } }, reason: "authenticator is sealed with another key, or was changed"},
		"another session":         {change: func(f *testToken) { f.authenticatorKey = randomKey(t, 18) }, reason: "authenticator is sealed with another key"},
		"user to user":            {change: func(f *testToken) { krb.SetFlag(&f.options, optionUseSessionKey) }, reason: "for a user"},
		"version 4":               {change: func(f *testToken) { f.change = func(m *messages.APReq) { m.PVNO = 4 } }, reason: "damaged"},
		"another message":         {change: func(f *testToken) { f.change = func(m *messages.APReq) { m.MsgType = 12 } }, reason: "damaged"},
		"a ticket of version 4":   {change: func(f *testToken) { f.change = func(m *messages.APReq) { m.Ticket.TktVNO = 4 } }, reason: "damaged"},
		"a proof of version 4":    {change: func(f *testToken) { f.authenticator.AVNO = 4 }, reason: "authenticator is damaged"},
		"too many microseconds":   {change: func(f *testToken) { f.authenticator.Cusec = 1000000 }, reason: "authenticator is damaged"},
		"microseconds below zero": {change: func(f *testToken) { f.authenticator.Cusec = -1 }, reason: "authenticator is damaged"},

		"not valid yet": {change: func(f *testToken) { krb.SetFlag(&f.ticket.Flags, flagInvalid) }, reason: "not valid yet"},
		"not begun":     {change: func(f *testToken) { f.ticket.StartTime = time.Now().UTC().Add(maxClockSkew + 10*time.Second) }, reason: "the ticket begins"},
		"not begun by authtime": {change: func(f *testToken) {
			f.ticket.StartTime, f.ticket.AuthTime = time.Time{}, time.Now().UTC().Add(maxClockSkew+10*time.Second)
		}, reason: "the ticket begins"},
		"over":                   {change: func(f *testToken) { f.ticket.EndTime = time.Now().UTC().Add(-maxClockSkew - 10*time.Second) }, reason: "the ticket ended"},
		"a late clock":           {change: func(f *testToken) { f.authenticator.CTime = f.authenticator.CTime.Add(-maxClockSkew - 10*time.Second) }, reason: "off by -5m1"},
		"an early clock":         {change: func(f *testToken) { f.authenticator.CTime = f.authenticator.CTime.Add(maxClockSkew + 15*time.Second) }, reason: "off by 5m1"},
		"late by replay=":        {args: "HTTP@localhost,replay=60", change: func(f *testToken) { f.authenticator.CTime = f.authenticator.CTime.Add(-70 * time.Second) }, reason: "off by -1m1"},
		"another address":        {change: func(f *testToken) { f.ticket.CAddr = krb.HostAddresses{{AddrType: 2, Address: []byte{192, 0, 2, 2}}} }, reason: "other addresses"},
		"an address of no kind":  {change: func(f *testToken) { f.ticket.CAddr = krb.HostAddresses{{AddrType: 20, Address: []byte{192, 0, 2, 1}}} }, reason: "other addresses"},
		"an unknown restriction": {change: func(f *testToken) { f.ticket.AuthorizationData = authzDataOfType(77) }, reason: "type 77"},
		"one in the proof":       {change: func(f *testToken) { f.authenticator.AuthorizationData = authzDataOfType(78) }, reason: "type 78"},
		"through unknown realms": {change: func(f *testToken) { f.ticket.Transited = transited }, reason: "other realms"},
		"anonymous":              {change: func(f *testToken) { krb.SetFlag(&f.ticket.Flags, flagAnonymous) }, reason: "whose it is"},
		"anonymous by name":      {change: withClient(realm, "WELLKNOWN", "ANONYMOUS"), reason: "whose it is"},
		"anonymous by realm":     {change: withClient("WELLKNOWN:ANONYMOUS", "alice"), reason: "whose it is"},
		"a name of no parts":     {change: withClient(realm), reason: "is none"},
		"an empty part":          {change: withClient(realm, "alice", ""), reason: "is none"},
		"an end of line":         {change: withClient(realm, "alice\nroot"), reason: "is none"},
		"no UTF-8":               {change: withClient(realm, "alice\xff"), reason: "is none"},
		"no realm":               {change: withClient("", "alice"), reason: "is none"},
		"a zero in the realm":    {change: withClient("TEST\x00LOCAL", "alice"), reason: "is none"},
		"another's proof":        {change: func(f *testToken) { f.authenticator.CName = principal("bob") }, reason: "another client's"},
		"another realm's proof":  {change: func(f *testToken) { f.authenticator.CRealm = "OTHER.LOCAL" }, reason: "another client's"},
		"no checksum":            {change: func(f *testToken) { f.authenticator.Cksum = krb.Checksum{} }, reason: "not made for this protocol"},
		"another checksum":       {change: func(f *testToken) { f.authenticator.Cksum.CksumType = 16 }, reason: "not made for this protocol"},
		"a short checksum":       {change: func(f *testToken) { f.authenticator.Cksum.Checksum = f.authenticator.Cksum.Checksum[:23] }, reason: "not made for this protocol"},
		"a damaged checksum":     {change: func(f *testToken) { f.authenticator.Cksum.Checksum[0] = 17 }, reason: "not made for this protocol"},
		"a third leg":            {change: func(f *testToken) { f.authenticator.Cksum = gssChecksum(flagDCEStyle | flagMutual) }, reason: "third leg"},

		"not the realm of the rule": {args: "HTTP@localhost,realm=OTHER.LOCAL", want: auth.Forbidden, reason: "another realm: alice@TEST.LOCAL"},
		"a realm in other case":     {args: "HTTP@localhost,realm=test.local", want: auth.Forbidden, reason: "another realm"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newTestToken(t)
			if tt.change != nil {
				f = newTestToken(t, tt.change)
			}
			token := f.spnego
			if tt.wrap != nil {
				token = func() []byte { return tt.wrap(f) }
			}
			args := tt.args
			if args == "" {
				args = "HTTP@localhost"
			}
			got := authenticate(t, newTestBackend(t, args), token())
			if got.Outcome != tt.want || !strings.Contains(got.Reason, tt.reason) || got.User != "" || got.WWWAuthenticate != "" {
				t.Errorf("it is %v, %q %q: %s; want %v: %s", got.Outcome, got.User, got.WWWAuthenticate, got.Reason, tt.want, tt.reason)
			}
		})
	}
}

// What strangers put into names does not fill the log.
func TestReasonsAreShort(t *testing.T) {
	long := func(f *testToken) { f.service = "HTTP/" + strings.Repeat("ü", 20000) }
	if got := authenticate(t, newTestBackend(t, "HTTP@localhost"), newTestToken(t, long).spnego()); len(got.Reason) > 310 || !utf8.ValidString(got.Reason) {
		t.Errorf("the reason has %d bytes", len(got.Reason))
	}
}

func literalToken(text string) func(*testToken) []byte {
	return func(*testToken) []byte { return []byte(text) }
}
