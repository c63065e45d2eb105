package spnego

import (
	"bytes"
	"strings"
	"testing"

	"github.com/jcmturner/gokrb5/v8/gssapi"
	krb "github.com/jcmturner/gokrb5/v8/types"

	"github.com/cohortd/cohort/internal/auth"
)

// The client's time comes back sealed with the session key: gokrb5 opens it.
func TestMutual(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*forged)
		mechs  []oid
	}{
		"Kerberos":         {func(*forged) {}, []oid{oidKerberos}},
		"that of Windows":  {func(*forged) {}, []oid{oidWindows, oidKerberos}},
		"and inside":       {func(f *forged) { f.inner = oidWindows }, []oid{oidWindows}},
		"with a subkey":    {func(f *forged) { f.proof.SubKey = randomKey(t, 17) }, []oid{oidKerberos}},
		"aes128, SHA-1":    {func(f *forged) { f.grant.Key = randomKey(t, 17) }, []oid{oidKerberos}},
		"aes128, SHA-2":    {func(f *forged) { f.grant.Key = randomKey(t, 19) }, []oid{oidKerberos}},
		"aes256, SHA-2":    {func(f *forged) { f.grant.Key = randomKey(t, 20) }, []oid{oidKerberos}},
		"by the options":   {func(f *forged) { f.proof.Cksum = contextSum(0); krb.SetFlag(&f.options, optionMutual) }, []oid{oidKerberos}},
		"0 microseconds":   {func(f *forged) { f.proof.Cusec = 0 }, []oid{oidKerberos}},
		"128 microseconds": {func(f *forged) { f.proof.Cusec = 128 }, []oid{oidKerberos}},
	} {
		f := forge(t, tt.change)
		a := readAnswer(t, present(t, backend(t, "HTTP@localhost"), initToken(t, tt.mechs, f.krb5(), nil)).Answer)
		if a.state != 0 || a.mech != tt.mechs[0] || a.mic != nil {
			t.Errorf("%s: the answer is %+v", name, a)
		}
		part := f.openAPRep(a.token)
		if !part.CTime.Equal(f.proof.CTime.Truncate(1e9)) || part.Cusec != f.proof.Cusec || part.SequenceNumber <= 0 || len(part.Subkey.KeyValue) > 0 {
			t.Errorf("%s: the AP-REP is %+v, want the time %v and %d", name, part, f.proof.CTime, f.proof.Cusec)
		}
	}
}

// Whoever is not asked for proof gives none, and a second token is answered without the mechanism.
func TestAnswers(t *testing.T) {
	onesided := func(f *forged) { f.proof.Cksum = contextSum(0) }
	b := backend(t, "HTTP@localhost")
	f := forge(t)
	bare := present(t, b, f.krb5()).Answer
	if token := must(b64(bare)); f.openAPRep(token).Cusec != f.proof.Cusec {
		t.Errorf("Kerberos alone is answered %q", bare)
	}
	if got := present(t, b, forge(t, onesided).krb5()); got.Outcome != auth.Accept || got.Answer != "" {
		t.Errorf("without mutual, Kerberos alone is answered %+v", got)
	}
	if a := readAnswer(t, present(t, b, forge(t, onesided).spnego()).Answer); a.state != 0 || a.mech != oidKerberos || a.token != nil {
		t.Errorf("without mutual the answer is %+v", a)
	}
	f = forge(t)
	a := readAnswer(t, present(t, b, must(resp(1, "", f.krb5(), nil))).Answer)
	if f.openAPRep(a.token); a.state != 0 || a.mech != "" || a.mic != nil {
		t.Errorf("the second token is answered %+v", a)
	}
}

// A client that likes another mechanism better is asked for Kerberos, and nobody is let in.
func TestContinue(t *testing.T) {
	for name, tt := range map[string]struct {
		mechs []oid
		token []byte
		state int
		mech  oid
	}{
		"NTLM first":        {[]oid{oidNTLM, oidKerberos}, []byte("NTLMSSP\x00\x01"), 3, oidKerberos},
		"NegoEx first":      {[]oid{oidNegoEx, oidWindows, oidKerberos}, []byte("x"), 3, oidWindows},
		"another's token":   {[]oid{oidNegoEx, oidKerberos}, forge(t).krb5(), 3, oidKerberos},
		"no token yet":      {[]oid{oidKerberos, oidNTLM}, nil, 1, oidKerberos},
		"no token, Windows": {[]oid{oidWindows}, nil, 1, oidWindows},
	} {
		got := present(t, backend(t, "HTTP@localhost"), initToken(t, tt.mechs, tt.token, nil))
		if got.Outcome != auth.Continue || got.User != "" {
			t.Fatalf("%s: %+v", name, got)
		}
		if a := readAnswer(t, got.Answer); a.state != tt.state || a.mech != tt.mech || a.token != nil || a.mic != nil {
			t.Errorf("%s: the answer is %+v, want %d and %v", name, a, tt.state, tt.mech)
		}
	}
}

// signed is the client's MIC of a list of mechanisms, made by gokrb5.
func signed(t *testing.T, list []byte, k krb.EncryptionKey, sequence uint64) []byte {
	t.Helper()
	mic := gssapi.MICToken{SndSeqNum: sequence, Payload: list}
	if err := mic.SetChecksum(k, usageInitiatorSign); err != nil {
		t.Fatal(err)
	}
	return must(mic.Marshal())
}

// wantSigned checks our MIC with gokrb5.
func wantSigned(t *testing.T, mic, list []byte, k krb.EncryptionKey, sequence uint64) {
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

// A MIC that a client sends must be right, and is answered with one.
func TestMIC(t *testing.T) {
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
		"another list":        {change: func(mic []byte) []byte { mic[len(mic)-1] ^= 1; return mic }, reason: "was changed on the way"},
		"another number":      {change: func(mic []byte) []byte { mic[15] ^= 1; return mic }, reason: "was changed on the way"},
		"ours":                {change: func(mic []byte) []byte { mic[2] = 1; return mic }, reason: "was changed on the way"},
		"too short":           {change: func(mic []byte) []byte { return mic[:16] }, reason: "was changed on the way"},
		"empty":               {change: func(mic []byte) []byte { return mic[:0] }, reason: "was changed on the way"},
	} {
		f := forge(t, func(f *forged) { f.proof.Cksum = contextSum(tt.mutual) })
		k := f.grant.Key
		if tt.subkey {
			k = randomKey(t, 17)
			f.proof.SubKey = k
		}
		mic := signed(t, list, k, uint64(f.proof.SeqNumber))
		if tt.change != nil {
			mic = tt.change(mic)
		}
		got := present(t, backend(t, "HTTP@localhost"), initToken(t, mechs, f.krb5(), mic))
		if (got.Outcome == auth.Accept) != (tt.reason == "") || !strings.Contains(got.Reason, tt.reason) {
			t.Errorf("%s: %+v", name, got)
		}
		if got.Outcome != auth.Accept {
			continue
		}
		a, sequence := readAnswer(t, got.Answer), uint64(f.proof.SeqNumber)
		if tt.mutual != 0 {
			sequence = uint64(f.openAPRep(a.token).SequenceNumber)
		}
		wantSigned(t, a.mic, list, k, sequence)
	}
}

// Who was told to use Kerberos gets a MIC of what it offered before on the connection: RFC 4178, 5.
func TestMICOfAnotherLeg(t *testing.T) {
	mechs := []oid{oidNTLM, oidKerberos}
	list := mechList(t, mechs)
	for name, tt := range map[string]struct {
		other    bool // the second token comes over another connection
		onesided bool // the client sends its MIC at once
		damaged  bool
		signed   bool
		reason   string
	}{
		"mutual":                  {signed: true},
		"signed":                  {onesided: true, signed: true},
		"wrongly signed":          {onesided: true, damaged: true, reason: "was changed on the way"},
		"another connection":      {other: true},
		"signed on another":       {onesided: true, other: true, reason: "not known any more"},
		"wrongly there and there": {onesided: true, other: true, damaged: true, reason: "not known any more"},
	} {
		b := backend(t, "HTTP@localhost")
		if got := present(t, b, initToken(t, mechs, []byte("NTLMSSP\x00\x01"), nil)); got.Outcome != auth.Continue {
			t.Fatal(got)
		}
		f := forge(t)
		var mic []byte
		if tt.onesided {
			f.proof.Cksum = contextSum(0)
			mic = signed(t, list, f.grant.Key, uint64(f.proof.SeqNumber))
		}
		if tt.damaged {
			mic[20] ^= 1
		}
		c := auth.Credentials{Token: must(resp(1, "", f.krb5(), mic)), Remote: "192.0.2.1", Conn: "192.0.2.1:4711"}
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
		switch a := readAnswer(t, got.Answer); {
		case (a.mic != nil) != tt.signed:
			t.Errorf("%s: the answer is %+v", name, a)
		case tt.signed && tt.onesided:
			wantSigned(t, a.mic, list, f.grant.Key, uint64(f.proof.SeqNumber))
		case tt.signed:
			wantSigned(t, a.mic, list, f.grant.Key, uint64(f.openAPRep(a.token).SequenceNumber))
		}
	}
}

// Weak keys count where the rule says so, and only those; a MIC of theirs is not known.
func TestWeak(t *testing.T) {
	rc4 := func(f *forged) { f.enctype, f.grant.Key = 23, randomKey(t, 23) }
	des3 := func(f *forged) { f.enctype, f.grant.Key = 16, randomKey(t, 16) }
	for _, tt := range []struct {
		weak   string
		change func(*forged)
		want   auth.Outcome
	}{
		{"rc4", rc4, auth.Accept},
		{"des3", des3, auth.Accept},
		{"rc4|des3", rc4, auth.Accept},
		{"rc4", des3, auth.Reject},
		{"des3", rc4, auth.Reject},
		{"rc4", func(f *forged) { f.grant.Key = randomKey(t, 23) }, auth.Accept},
		{"rc4", func(*forged) {}, auth.Accept},
	} {
		entries := []entry{good, good, good}
		entries[1].enctype, entries[2].enctype = 23, 16
		b, err := newBackend("HTTP@localhost,weak="+tt.weak+",keytab="+writeKeytab(t, entries...), NewMemory(), nil)
		if err != nil {
			t.Fatal(err)
		}
		f := forge(t, tt.change)
		got := present(t, b, f.spnego())
		if got.Outcome != tt.want {
			t.Errorf("weak=%s: a ticket of %d with a session of %d is %v: %s", tt.weak, f.enctype, f.grant.Key.KeyType, got.Outcome, got.Reason)
		}
		if got.Outcome == auth.Accept {
			f.openAPRep(readAnswer(t, got.Answer).token)
		}
		if got.Outcome != auth.Accept || f.grant.Key.KeyType == 18 {
			continue
		}
		mechs := []oid{oidKerberos}
		mic := bytes.Repeat([]byte{4}, 32)
		if got := present(t, b, initToken(t, mechs, forge(t, tt.change).krb5(), mic)); got.Outcome != auth.Reject || !strings.Contains(got.Reason, "no MIC") {
			t.Errorf("weak=%s: a MIC gives %+v", tt.weak, got)
		}
		present(t, b, initToken(t, []oid{oidNTLM, oidKerberos}, nil, nil))
		got = present(t, b, must(resp(1, "", forge(t, tt.change).krb5(), nil)))
		if got.Outcome != auth.Accept || readAnswer(t, got.Answer).mic != nil {
			t.Errorf("weak=%s: the second token gives %+v", tt.weak, got)
		}
	}
}
