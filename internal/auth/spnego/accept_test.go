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

// A valid ticket is accepted in every supported wrapping and variation.
func TestValidTokensAreAccepted(t *testing.T) {
	for name, tt := range map[string]struct {
		args   string
		change func(*testToken)
		wrap   func(*testToken) []byte
		user   string // defaults to alice@TEST.LOCAL
	}{
		"typical SPNEGO token": {},
		"raw Kerberos token":   {wrap: (*testToken).krb5},
		"Microsoft OID": {wrap: func(f *testToken) []byte {
			return initToken(t, []oid{oidMSKerberos, oidKerberos, oidNTLM}, f.krb5(), nil)
		}},
		"Microsoft OID in inner token": {change: func(f *testToken) { f.inner = oidMSKerberos }},
		"without mutual":               {change: func(f *testToken) { f.authenticator.Cksum = gssChecksum(0) }},
		"mutual by the options":        {change: func(f *testToken) { f.authenticator.Cksum = gssChecksum(0); krb.SetFlag(&f.options, optionMutual) }},
		"a delegated ticket": {change: func(f *testToken) {
			f.authenticator.Cksum.Checksum = append(f.authenticator.Cksum.Checksum, 1, 0, 0, 0)
		}},
		"NegTokenResp":              {wrap: func(f *testToken) []byte { return must(marshalNegTokenResp(1, "", f.krb5(), nil)) }},
		"any host of the keytab":    {args: "HTTP"},
		"no name at all":            {args: ""},
		"no kvno":                   {change: func(f *testToken) { f.version = 0 }},
		"32-bit kvno":               {change: func(f *testToken) { f.version = version + 256 }},
		"no starttime":              {change: func(f *testToken) { f.ticket.StartTime = time.Time{} }},
		"no renewal":                {change: func(f *testToken) { f.ticket.RenewTill = time.Time{} }},
		"expired within clock skew": {change: func(f *testToken) { f.ticket.EndTime = time.Now().UTC().Add(-maxClockSkew + 10*time.Second) }},
		"starts within clock skew":  {change: func(f *testToken) { f.ticket.StartTime = time.Now().UTC().Add(maxClockSkew - 10*time.Second) }},
		"a clock that is late":      {change: func(f *testToken) { f.authenticator.CTime = f.authenticator.CTime.Add(-maxClockSkew + 10*time.Second) }},
		"a clock that is early":     {change: func(f *testToken) { f.authenticator.CTime = f.authenticator.CTime.Add(maxClockSkew - 10*time.Second) }},
		"a subkey":                  {change: func(f *testToken) { f.authenticator.SubKey = randomKey(t, 17) }},
		"no sequence number":        {change: func(f *testToken) { f.authenticator.SeqNumber = 0 }},
		"negative sequence number":  {change: func(f *testToken) { f.authenticator.SeqNumber = -5 }},
		"aes128":                    {change: func(f *testToken) { f.ticket.Key = randomKey(t, 17) }},
		"aes128 with SHA-2":         {change: func(f *testToken) { f.ticket.Key = randomKey(t, 19) }},
		"aes256 with SHA-2":         {change: func(f *testToken) { f.ticket.Key = randomKey(t, 20) }},
		"its own address": {change: func(f *testToken) {
			f.ticket.CAddr = krb.HostAddresses{{AddrType: 2, Address: []byte{10, 0, 0, 1}}, {AddrType: 2, Address: []byte{192, 0, 2, 1}}}
		}},
		"AD-IF-RELEVANT data": {change: func(f *testToken) {
			f.ticket.AuthorizationData = authzDataOfType(1)
			f.authenticator.AuthorizationData = authzDataOfType(1)
		}},
		"through checked realms": {change: func(f *testToken) {
			f.ticket.Transited = transited
			krb.SetFlag(&f.ticket.Flags, flagTransitedPolicyChecked)
		}},
		"another realm":    {change: withClient("OTHER.LOCAL", "alice"), user: "alice@OTHER.LOCAL"},
		"required realm":   {args: "HTTP@localhost,realm=OTHER.LOCAL", change: withClient("OTHER.LOCAL", "alice"), user: "alice@OTHER.LOCAL"},
		"realm stripped":   {args: "HTTP@localhost,realm=TEST.LOCAL,strip_realm=1", user: "alice"},
		"two parts":        {change: withClient(realm, "alice", "admin"), user: "alice/admin@TEST.LOCAL"},
		"separators in it": {change: withClient(realm, `a/b@c\d`), user: `a\/b\@c\\d@TEST.LOCAL`},
		"beyond ASCII":     {change: withClient(realm, "jürgen"), user: "jürgen@TEST.LOCAL"},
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
				t.Errorf("result is %v, %q: %s; want %q accepted", got.Outcome, got.User, got.Reason, want)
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

// withClient sets the client principal in the ticket and the authenticator.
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

// Every defect in a ticket or its wrapping causes a rejection. The test checks each reason, so that one check cannot
// mask the absence of another.
func TestInvalidTokensAreRejected(t *testing.T) {
	for name, tt := range map[string]struct {
		args   string
		change func(*testToken)
		wrap   func(*testToken) []byte
		want   auth.Outcome
		reason string
	}{
		"NTLM":                      {wrap: literalToken("NTLMSSP\x00\x01\x00\x00\x00"), reason: "the client has no ticket"},
		"NTLM in SPNEGO":            {wrap: func(*testToken) []byte { return initToken(t, []oid{oidNTLM}, []byte("NTLMSSP\x00\x01"), nil) }, reason: "the client has no ticket"},
		"NTLM as Kerberos":          {wrap: func(*testToken) []byte { return initToken(t, []oid{oidKerberos}, []byte("NTLMSSP\x00\x03"), nil) }, reason: "the client has no ticket"},
		"NTLM in NegTokenResp":      {wrap: func(*testToken) []byte { return must(marshalNegTokenResp(1, "", []byte("NTLMSSP\x00\x03"), nil)) }, reason: "the client has no ticket"},
		"NegoEx":                    {wrap: func(f *testToken) []byte { return initToken(t, []oid{oidNegoEx}, f.krb5(), nil) }, reason: "NegoEx"},
		"IAKERB":                    {change: func(f *testToken) { f.inner = oidIAKERB }, wrap: (*testToken).krb5, reason: "IAKERB"},
		"IAKERB inside":             {change: func(f *testToken) { f.inner = oidIAKERB }, reason: "IAKERB"},
		"user to user inside":       {change: func(f *testToken) { f.inner = oidUserUser }, reason: "user-to-user"},
		"SPNEGO in SPNEGO":          {wrap: func(f *testToken) []byte { return initToken(t, []oid{oidKerberos}, f.spnego(), nil) }, reason: "SPNEGO"},
		"no mechanism":              {wrap: func(f *testToken) []byte { return initToken(t, nil, f.krb5(), nil) }, reason: "malformed"},
		"an AP-REP":                 {change: func(f *testToken) { f.kind = "\x02\x00" }, reason: "not an AP-REQ"},
		"a KRB-ERROR":               {change: func(f *testToken) { f.kind = "\x03\x00" }, reason: "not an AP-REQ"},
		"empty NegTokenResp":        {wrap: func(*testToken) []byte { return must(marshalNegTokenResp(1, "", nil, nil)) }, reason: "unexpected NegTokenResp"},
		"NegTokenResp selects NTLM": {wrap: func(f *testToken) []byte { return must(marshalNegTokenResp(1, oidNTLM, f.krb5(), nil)) }, reason: "malformed"},
		"nothing":                   {wrap: literalToken(""), reason: "malformed"},
		"garbage":                   {wrap: literalToken("garbage"), reason: "malformed"},
		"trailing bytes":            {wrap: func(f *testToken) []byte { return append(f.spnego(), 0) }, reason: "malformed"},
		"trailing bytes after AP-REQ": {wrap: func(f *testToken) []byte {
			return must(wrapGSSToken(oidKerberos, append(append([]byte(f.kind), f.apReq()...), 5, 0)))
		}, reason: "malformed"},

		"another service": {change: func(f *testToken) { f.service = "HTTP/other" }, reason: `is for "HTTP/other"`},
		"another service by name": {change: func(f *testToken) {
			f.service, f.key = "HTTP/other", passwordKey(t, "HTTP/localhost", realm, password, 18)
		}, reason: `is for "HTTP/other"`},
		"another kind of service": {args: "HTTP", change: func(f *testToken) { f.service = "host/localhost" }, reason: `is for "host/localhost"`},
		"a name of one part":      {args: "HTTP", change: func(f *testToken) { f.service = "HTTP" }, reason: `is for "HTTP"`},
		"key of another service":  {change: func(f *testToken) { f.key = passwordKey(t, "HTTP/other", realm, password, 18) }, reason: "wrong key"},
		"another key":             {change: func(f *testToken) { f.key = passwordKey(t, f.service, realm, "stale", 18) }, reason: "cannot decrypt ticket: wrong key"},
		"another realm's service": {change: func(f *testToken) { f.realm = "OTHER.LOCAL" }, reason: `in realm "OTHER.LOCAL"`},
		"another version":         {change: func(f *testToken) { f.version = 4 }, reason: "key version (kvno) 4, but the keytab has [3]"},
		"an enctype without key":  {change: func(f *testToken) { f.enctype = 17 }, reason: "no key"},
		"rc4":                     {change: func(f *testToken) { f.enctype = 23 }, reason: "rc4-hmac is too weak"},
		"des3":                    {change: func(f *testToken) { f.enctype = 16 }, reason: "des3-cbc-sha1 is too weak"},
		"des":                     {change: func(f *testToken) { f.change = func(m *messages.APReq) { m.Ticket.EncPart.EType = 3 } }, reason: "encryption type 3 is not supported"},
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
		"mismatched enctype":            {change: func(f *testToken) { f.change = func(m *messages.APReq) { m.EncryptedAuthenticator.EType = 17 } }, reason: "but the key type is"},
		"flipped bit in ticket":         {change: func(f *testToken) { f.change = func(m *messages.APReq) { m.Ticket.EncPart.Cipher[40] ^= 1 } }, reason: "cannot decrypt ticket: wrong key or modified data"},
		"flipped bit in authenticator":  {change: func(f *testToken) { f.change = func(m *messages.APReq) { m.EncryptedAuthenticator.Cipher[40] ^= 1 } }, reason: "cannot decrypt authenticator: wrong key or modified data"},
		"another session":               {change: func(f *testToken) { f.authenticatorKey = randomKey(t, 18) }, reason: "cannot decrypt authenticator: wrong key"},
		"user to user":                  {change: func(f *testToken) { krb.SetFlag(&f.options, optionUseSessionKey) }, reason: "user-to-user tickets"},
		"version 4":                     {change: func(f *testToken) { f.change = func(m *messages.APReq) { m.PVNO = 4 } }, reason: "malformed"},
		"another message":               {change: func(f *testToken) { f.change = func(m *messages.APReq) { m.MsgType = 12 } }, reason: "malformed"},
		"a ticket of version 4":         {change: func(f *testToken) { f.change = func(m *messages.APReq) { m.Ticket.TktVNO = 4 } }, reason: "malformed"},
		"an authenticator of version 4": {change: func(f *testToken) { f.authenticator.AVNO = 4 }, reason: "authenticator is malformed"},
		"too many microseconds":         {change: func(f *testToken) { f.authenticator.Cusec = 1000000 }, reason: "authenticator is malformed"},
		"microseconds below zero":       {change: func(f *testToken) { f.authenticator.Cusec = -1 }, reason: "authenticator is malformed"},

		"not valid yet": {change: func(f *testToken) { krb.SetFlag(&f.ticket.Flags, flagInvalid) }, reason: "not valid yet"},
		"not begun":     {change: func(f *testToken) { f.ticket.StartTime = time.Now().UTC().Add(maxClockSkew + 10*time.Second) }, reason: "not valid before"},
		"not begun by authtime": {change: func(f *testToken) {
			f.ticket.StartTime, f.ticket.AuthTime = time.Time{}, time.Now().UTC().Add(maxClockSkew+10*time.Second)
		}, reason: "not valid before"},
		"expired":                              {change: func(f *testToken) { f.ticket.EndTime = time.Now().UTC().Add(-maxClockSkew - 10*time.Second) }, reason: "ticket expired"},
		"a late clock":                         {change: func(f *testToken) { f.authenticator.CTime = f.authenticator.CTime.Add(-maxClockSkew - 10*time.Second) }, reason: "off by -5m1"},
		"an early clock":                       {change: func(f *testToken) { f.authenticator.CTime = f.authenticator.CTime.Add(maxClockSkew + 15*time.Second) }, reason: "off by 5m1"},
		"late by replay=":                      {args: "HTTP@localhost,replay=60", change: func(f *testToken) { f.authenticator.CTime = f.authenticator.CTime.Add(-70 * time.Second) }, reason: "off by -1m1"},
		"another address":                      {change: func(f *testToken) { f.ticket.CAddr = krb.HostAddresses{{AddrType: 2, Address: []byte{192, 0, 2, 2}}} }, reason: "other addresses"},
		"unknown address type":                 {change: func(f *testToken) { f.ticket.CAddr = krb.HostAddresses{{AddrType: 20, Address: []byte{192, 0, 2, 1}}} }, reason: "other addresses"},
		"unknown authorization data in ticket": {change: func(f *testToken) { f.ticket.AuthorizationData = authzDataOfType(77) }, reason: "type 77"},
		"unknown authorization data in authenticator": {change: func(f *testToken) { f.authenticator.AuthorizationData = authzDataOfType(78) }, reason: "type 78"},
		"through unknown realms":                      {change: func(f *testToken) { f.ticket.Transited = transited }, reason: "other realms"},
		"anonymous":                                   {change: func(f *testToken) { krb.SetFlag(&f.ticket.Flags, flagAnonymous) }, reason: "anonymous tickets"},
		"anonymous by name":                           {change: withClient(realm, "WELLKNOWN", "ANONYMOUS"), reason: "anonymous tickets"},
		"anonymous by realm":                          {change: withClient("WELLKNOWN:ANONYMOUS", "alice"), reason: "anonymous tickets"},
		"a name of no parts":                          {change: withClient(realm), reason: "invalid client principal"},
		"an empty part":                               {change: withClient(realm, "alice", ""), reason: "invalid client principal"},
		"an end of line":                              {change: withClient(realm, "alice\nroot"), reason: "invalid client principal"},
		"no UTF-8":                                    {change: withClient(realm, "alice\xff"), reason: "invalid client principal"},
		"no realm":                                    {change: withClient("", "alice"), reason: "invalid client principal"},
		"a zero in the realm":                         {change: withClient("TEST\x00LOCAL", "alice"), reason: "invalid client principal"},
		"authenticator of another client":             {change: func(f *testToken) { f.authenticator.CName = principal("bob") }, reason: "different clients"},
		"authenticator from another realm":            {change: func(f *testToken) { f.authenticator.CRealm = "OTHER.LOCAL" }, reason: "different clients"},
		"no checksum":                                 {change: func(f *testToken) { f.authenticator.Cksum = krb.Checksum{} }, reason: "no valid GSS-API checksum"},
		"another checksum":                            {change: func(f *testToken) { f.authenticator.Cksum.CksumType = 16 }, reason: "no valid GSS-API checksum"},
		"a short checksum":                            {change: func(f *testToken) { f.authenticator.Cksum.Checksum = f.authenticator.Cksum.Checksum[:23] }, reason: "no valid GSS-API checksum"},
		"a damaged checksum":                          {change: func(f *testToken) { f.authenticator.Cksum.Checksum[0] = 17 }, reason: "no valid GSS-API checksum"},
		"a third leg":                                 {change: func(f *testToken) { f.authenticator.Cksum = gssChecksum(flagDCEStyle | flagMutual) }, reason: "third leg"},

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
				t.Errorf("result is %v, %q %q: %s; want %v: %s", got.Outcome, got.User, got.WWWAuthenticate, got.Reason, tt.want, tt.reason)
			}
		})
	}
}

// Long names in untrusted input must not flood the log.
func TestReasonsAreShort(t *testing.T) {
	long := func(f *testToken) { f.service = "HTTP/" + strings.Repeat("ü", 20000) }
	if got := authenticate(t, newTestBackend(t, "HTTP@localhost"), newTestToken(t, long).spnego()); len(got.Reason) > 310 || !utf8.ValidString(got.Reason) {
		t.Errorf("the reason has %d bytes", len(got.Reason))
	}
}

func literalToken(text string) func(*testToken) []byte {
	return func(*testToken) []byte { return []byte(text) }
}
