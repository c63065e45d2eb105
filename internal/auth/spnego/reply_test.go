package spnego

import (
	"bytes"
	"strings"
	"testing"

	"github.com/jcmturner/gokrb5/v8/gssapi"
	krb "github.com/jcmturner/gokrb5/v8/types"

	"github.com/cohortd/cohort/internal/auth"
)

// The AP-REP returns the client's timestamp encrypted with the session key, as verified with gokrb5.
func TestMutualAuthenticationReturnsAPRep(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*testToken)
		mechs  []oid
	}{
		"Kerberos":                     {func(*testToken) {}, []oid{oidKerberos}},
		"Microsoft OID":                {func(*testToken) {}, []oid{oidMSKerberos, oidKerberos}},
		"Microsoft OID in inner token": {func(f *testToken) { f.inner = oidMSKerberos }, []oid{oidMSKerberos}},
		"with a subkey":                {func(f *testToken) { f.authenticator.SubKey = randomKey(t, 17) }, []oid{oidKerberos}},
		"aes128, SHA-1":                {func(f *testToken) { f.ticket.Key = randomKey(t, 17) }, []oid{oidKerberos}},
		"aes128, SHA-2":                {func(f *testToken) { f.ticket.Key = randomKey(t, 19) }, []oid{oidKerberos}},
		"aes256, SHA-2":                {func(f *testToken) { f.ticket.Key = randomKey(t, 20) }, []oid{oidKerberos}},
		"by the options":               {func(f *testToken) { f.authenticator.Cksum = gssChecksum(0); krb.SetFlag(&f.options, optionMutual) }, []oid{oidKerberos}},
		"0 microseconds":               {func(f *testToken) { f.authenticator.Cusec = 0 }, []oid{oidKerberos}},
		"128 microseconds":             {func(f *testToken) { f.authenticator.Cusec = 128 }, []oid{oidKerberos}},
	} {
		f := newTestToken(t, tt.change)
		a := parseResponseHeader(t, authenticate(t, newTestBackend(t, "HTTP@localhost"), initToken(t, tt.mechs, f.krb5(), nil)).WWWAuthenticate)
		if a.state != 0 || a.mech != tt.mechs[0] || a.mic != nil {
			t.Errorf("%s: the response is %+v", name, a)
		}

		part := f.openAPRep(a.token)
		if !part.CTime.Equal(f.authenticator.CTime.Truncate(1e9)) || part.Cusec != f.authenticator.Cusec || part.SequenceNumber <= 0 || len(part.Subkey.KeyValue) > 0 {
			t.Errorf("%s: the AP-REP is %+v, want the time %v and %d", name, part, f.authenticator.CTime, f.authenticator.Cusec)
		}
	}
}

// No AP-REP is sent unless mutual authentication is requested, and the response to a second token omits supportedMech.
func TestResponseTokenForms(t *testing.T) {
	onesided := func(f *testToken) { f.authenticator.Cksum = gssChecksum(0) }
	b := newTestBackend(t, "HTTP@localhost")
	f := newTestToken(t)
	bare := authenticate(t, b, f.krb5()).WWWAuthenticate
	if token := must(decodeNegotiateHeader(bare)); f.openAPRep(token).Cusec != f.authenticator.Cusec {
		t.Errorf("a raw Kerberos token returned %q", bare)
	}
	if got := authenticate(t, b, newTestToken(t, onesided).krb5()); got.Outcome != auth.Accept || got.WWWAuthenticate != "" {
		t.Errorf("without mutual, a raw Kerberos token returned %+v", got)
	}
	if a := parseResponseHeader(t, authenticate(t, b, newTestToken(t, onesided).spnego()).WWWAuthenticate); a.state != 0 || a.mech != oidKerberos || a.token != nil {
		t.Errorf("without mutual the response is %+v", a)
	}

	f = newTestToken(t)
	a := parseResponseHeader(t, authenticate(t, b, must(marshalNegTokenResp(1, "", f.krb5(), nil))).WWWAuthenticate)
	if f.openAPRep(a.token); a.state != 0 || a.mech != "" || a.mic != nil {
		t.Errorf("the second token returned %+v", a)
	}
}

// A client that prefers another mechanism or sends no token is asked for a Kerberos token and stays unauthenticated.
func TestKerberosTokenIsRequestedWhenMissing(t *testing.T) {
	for name, tt := range map[string]struct {
		mechs []oid
		token []byte
		state int
		mech  oid
	}{
		"NTLM first":        {[]oid{oidNTLM, oidKerberos}, []byte("NTLMSSP\x00\x01"), 3, oidKerberos},
		"NegoEx first":      {[]oid{oidNegoEx, oidMSKerberos, oidKerberos}, []byte("x"), 3, oidMSKerberos},
		"another's token":   {[]oid{oidNegoEx, oidKerberos}, newTestToken(t).krb5(), 3, oidKerberos},
		"no token yet":      {[]oid{oidKerberos, oidNTLM}, nil, 1, oidKerberos},
		"no token, Windows": {[]oid{oidMSKerberos}, nil, 1, oidMSKerberos},
	} {
		got := authenticate(t, newTestBackend(t, "HTTP@localhost"), initToken(t, tt.mechs, tt.token, nil))
		if got.Outcome != auth.Continue || got.User != "" {
			t.Fatalf("%s: %+v", name, got)
		}
		if a := parseResponseHeader(t, got.WWWAuthenticate); a.state != tt.state || a.mech != tt.mech || a.token != nil || a.mic != nil {
			t.Errorf("%s: the response is %+v, want %d and %v", name, a, tt.state, tt.mech)
		}
	}
}

// clientMIC computes the client's mechListMIC with gokrb5.
func clientMIC(t *testing.T, list []byte, k krb.EncryptionKey, sequence uint64) []byte {
	t.Helper()
	mic := gssapi.MICToken{SndSeqNum: sequence, Payload: list}
	if err := mic.SetChecksum(k, usageInitiatorSign); err != nil {
		t.Fatal(err)
	}
	return must(mic.Marshal())
}

// checkAcceptorMIC verifies the server's mechListMIC with gokrb5.
func checkAcceptorMIC(t *testing.T, mic, list []byte, k krb.EncryptionKey, sequence uint64) {
	t.Helper()
	var m gssapi.MICToken
	if err := m.Unmarshal(mic, true); err != nil {
		t.Fatalf("the MIC %x: %v", mic, err)
	}
	m.Payload = list
	if ok, err := m.Verify(k, usageAcceptorSign); !ok || m.SndSeqNum != sequence {
		t.Errorf("the MIC is %+v, %v; want the sequence number %d", m, err, sequence)
	}
}

// A mechListMIC from the client must be valid, and the response then contains one too.
func TestMechListMICIsVerifiedAndReturned(t *testing.T) {
	mechs := []oid{oidKerberos, oidNTLM}
	list := mechList(t, mechs)
	for name, tt := range map[string]struct {
		subkey bool
		mutual uint32
		change func(mic []byte) []byte
		reason string
	}{
		"right":               {},
		"right with a subkey": {subkey: true},
		"right and mutual":    {mutual: flagMutual},
		"another list":        {change: func(mic []byte) []byte { mic[len(mic)-1] ^= 1; return mic }, reason: "modified in transit"},
		"another number":      {change: func(mic []byte) []byte { mic[15] ^= 1; return mic }, reason: "modified in transit"},
		"acceptor flag":       {change: func(mic []byte) []byte { mic[2] = 1; return mic }, reason: "modified in transit"},
		"too short":           {change: func(mic []byte) []byte { return mic[:16] }, reason: "modified in transit"},
		"empty":               {change: func(mic []byte) []byte { return mic[:0] }, reason: "modified in transit"},
	} {
		f := newTestToken(t, func(f *testToken) { f.authenticator.Cksum = gssChecksum(tt.mutual) })
		k := f.ticket.Key
		if tt.subkey {
			k = randomKey(t, 17)
			f.authenticator.SubKey = k
		}

		mic := clientMIC(t, list, k, uint64(f.authenticator.SeqNumber))
		if tt.change != nil {
			mic = tt.change(mic)
		}
		got := authenticate(t, newTestBackend(t, "HTTP@localhost"), initToken(t, mechs, f.krb5(), mic))
		if (got.Outcome == auth.Accept) != (tt.reason == "") || !strings.Contains(got.Reason, tt.reason) {
			t.Errorf("%s: %+v", name, got)
		}

		if got.Outcome != auth.Accept {
			continue
		}
		a, sequence := parseResponseHeader(t, got.WWWAuthenticate), uint64(f.authenticator.SeqNumber)
		if tt.mutual != 0 {
			sequence = uint64(f.openAPRep(a.token).SequenceNumber)
		}
		checkAcceptorMIC(t, a.mic, list, k, sequence)
	}
}

// A client that was asked to use Kerberos receives a MIC of the mechanism list that it sent earlier on the same
// connection (RFC 4178, section 5).
func TestMechListMICOnSecondLeg(t *testing.T) {
	mechs := []oid{oidNTLM, oidKerberos}
	list := mechList(t, mechs)
	for name, tt := range map[string]struct {
		other    bool // the second token arrives on a different connection
		onesided bool // the client sends its MIC with the second token
		damaged  bool
		signed   bool
		reason   string
	}{
		"mutual":                               {signed: true},
		"signed":                               {onesided: true, signed: true},
		"wrongly signed":                       {onesided: true, damaged: true, reason: "modified in transit"},
		"another connection":                   {other: true},
		"signed on another":                    {onesided: true, other: true, reason: "no mechanism list is cached"},
		"wrongly signed on another connection": {onesided: true, other: true, damaged: true, reason: "no mechanism list is cached"},
	} {
		b := newTestBackend(t, "HTTP@localhost")
		if got := authenticate(t, b, initToken(t, mechs, []byte("NTLMSSP\x00\x01"), nil)); got.Outcome != auth.Continue {
			t.Fatal(got)
		}

		f := newTestToken(t)
		var mic []byte
		if tt.onesided {
			f.authenticator.Cksum = gssChecksum(0)
			mic = clientMIC(t, list, f.ticket.Key, uint64(f.authenticator.SeqNumber))
		}

		if tt.damaged {
			mic[20] ^= 1
		}
		c := auth.Credentials{Token: must(marshalNegTokenResp(1, "", f.krb5(), mic)), Remote: "192.0.2.1", Conn: "192.0.2.1:4711"}
		if tt.other {
			c.Conn = "192.0.2.1:4712"
		}

		got := b.Authenticate(t.Context(), c)
		if (got.Outcome == auth.Accept) != (tt.reason == "") || !strings.Contains(got.Reason, tt.reason) {
			t.Errorf("%s: %+v", name, got)
		}

		if got.Outcome != auth.Accept {
			continue
		}

		switch a := parseResponseHeader(t, got.WWWAuthenticate); {
		case (a.mic != nil) != tt.signed:
			t.Errorf("%s: the response is %+v", name, a)
		case tt.signed && tt.onesided:
			checkAcceptorMIC(t, a.mic, list, f.ticket.Key, uint64(f.authenticator.SeqNumber))
		case tt.signed:
			checkAcceptorMIC(t, a.mic, list, f.ticket.Key, uint64(f.openAPRep(a.token).SequenceNumber))
		}
	}
}

// Only the weak encryption types that weak= names are accepted, and MICs are not supported with them.
func TestWeakEnctypesRequireOption(t *testing.T) {
	rc4 := func(f *testToken) { f.enctype, f.ticket.Key = 23, randomKey(t, 23) }
	des3 := func(f *testToken) { f.enctype, f.ticket.Key = 16, randomKey(t, 16) }
	for _, tt := range []struct {
		weak   string
		change func(*testToken)
		want   auth.Outcome
	}{
		{"rc4", rc4, auth.Accept},
		{"des3", des3, auth.Accept},
		{"rc4|des3", rc4, auth.Accept},
		{"rc4", des3, auth.Reject},
		{"des3", rc4, auth.Reject},
		{"rc4", func(f *testToken) { f.ticket.Key = randomKey(t, 23) }, auth.Accept},
		{"rc4", func(*testToken) {}, auth.Accept},
	} {
		entries := []testKeytabEntry{validEntry, validEntry, validEntry}
		entries[1].enctype, entries[2].enctype = 23, 16
		b, err := newBackend("HTTP@localhost,weak="+tt.weak+",keytab="+writeKeytab(t, entries...), NewLocalReplayCache(), nil)
		if err != nil {
			t.Fatal(err)
		}

		f := newTestToken(t, tt.change)
		got := authenticate(t, b, f.spnego())
		if got.Outcome != tt.want {
			t.Errorf("weak=%s: a ticket of %d with a session of %d is %v: %s", tt.weak, f.enctype, f.ticket.Key.KeyType, got.Outcome, got.Reason)
		}

		if got.Outcome == auth.Accept {
			f.openAPRep(parseResponseHeader(t, got.WWWAuthenticate).token)
		}
		if got.Outcome != auth.Accept || f.ticket.Key.KeyType == 18 {
			continue
		}

		mechs := []oid{oidKerberos}
		mic := bytes.Repeat([]byte{4}, 32)
		if got := authenticate(t, b, initToken(t, mechs, newTestToken(t, tt.change).krb5(), mic)); got.Outcome != auth.Reject || !strings.Contains(got.Reason, "MIC is not supported") {
			t.Errorf("weak=%s: a MIC gives %+v", tt.weak, got)
		}

		authenticate(t, b, initToken(t, []oid{oidNTLM, oidKerberos}, nil, nil))
		got = authenticate(t, b, must(marshalNegTokenResp(1, "", newTestToken(t, tt.change).krb5(), nil)))
		if got.Outcome != auth.Accept || parseResponseHeader(t, got.WWWAuthenticate).mic != nil {
			t.Errorf("weak=%s: the second token gives %+v", tt.weak, got)
		}
	}
}
