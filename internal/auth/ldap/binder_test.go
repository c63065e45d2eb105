package ldap

import (
	"bufio"
	"bytes"
	"net"
	"testing"

	ber "github.com/go-asn1-ber/asn1-ber"
	goldap "github.com/go-ldap/ldap/v3"
)

// heard is a server that says what it is told to, whatever it hears.
type heard struct {
	net.Conn
	bytes.Buffer
}

func (h *heard) Write(p []byte) (int, error) { return h.Buffer.Write(p) }
func (h *heard) Read([]byte) (int, error)    { panic("only its answers are read") }

func bindTo(answer []byte) error {
	b := &binder{conn: &heard{}, in: bufio.NewReader(bytes.NewReader(answer))}
	return b.bind("uid=alice", "secret")
}

// result is an answer as a directory gives it.
func result(id int64, kind ber.Tag, code int) []byte {
	message := ber.NewSequence("")
	message.AppendChild(ber.NewInteger(ber.ClassUniversal, ber.TypePrimitive, ber.TagInteger, id, ""))
	of := ber.Encode(ber.ClassApplication, ber.TypeConstructed, kind, nil, "")
	of.AppendChild(ber.NewInteger(ber.ClassUniversal, ber.TypePrimitive, ber.TagEnumerated, code, ""))
	of.AppendChild(ber.NewString(ber.ClassUniversal, ber.TypePrimitive, ber.TagOctetString, "", ""))
	of.AppendChild(ber.NewString(ber.ClassUniversal, ber.TypePrimitive, ber.TagOctetString, "why", ""))
	message.AppendChild(of)
	return message.Bytes()
}

// Only "success" to this very question lets anybody in.
func TestOnlyItsOwnAnswerCounts(t *testing.T) {
	good := result(1, goldap.ApplicationBindResponse, goldap.LDAPResultSuccess)
	if err := bindTo(good); err != nil {
		t.Errorf("a good answer = %v", err)
	}
	for name, tt := range map[string]struct {
		answer []byte
		want   uint16
	}{
		"a wrong password":            {result(1, goldap.ApplicationBindResponse, goldap.LDAPResultInvalidCredentials), goldap.LDAPResultInvalidCredentials},
		"half of a bind of two steps": {result(1, goldap.ApplicationBindResponse, goldap.LDAPResultSaslBindInProgress), goldap.LDAPResultSaslBindInProgress},
		"to an earlier question":      {result(0, goldap.ApplicationBindResponse, goldap.LDAPResultSuccess), goldap.ErrorUnexpectedResponse},
		"to a later one":              {result(2, goldap.ApplicationBindResponse, goldap.LDAPResultSuccess), goldap.ErrorUnexpectedResponse},
		"to a search":                 {result(1, goldap.ApplicationSearchResultDone, goldap.LDAPResultSuccess), goldap.ErrorUnexpectedResponse},
		"a part of it":                {good[:len(good)-1], goldap.ErrorNetwork},
		"nothing":                     {nil, goldap.ErrorNetwork},
		"two gigabytes, it says":      {[]byte("\x30\x84\x7f\xff\xff\xff"), goldap.ErrorNetwork},
	} {
		if err := bindTo(tt.answer); !goldap.IsErrorWithCode(err, tt.want) {
			t.Errorf("%s = %v, want code %d", name, err, tt.want)
		}
	}
	for _, who := range [][2]string{{"", "secret"}, {"uid=alice", ""}} {
		b := &binder{conn: &heard{}, in: bufio.NewReader(bytes.NewReader(good))}
		if err := b.bind(who[0], who[1]); err == nil {
			t.Errorf("%q logs in with the password %q", who[0], who[1])
		}
	}
}

// FuzzBind has a server answer anything: what lets in begins with the one good answer.
func FuzzBind(f *testing.F) {
	f.Add(result(1, goldap.ApplicationBindResponse, goldap.LDAPResultSuccess))
	f.Add(result(1, goldap.ApplicationBindResponse, goldap.LDAPResultInvalidCredentials))
	f.Add([]byte("\x30\x80\x00\x00"))
	f.Fuzz(func(t *testing.T, answer []byte) {
		if bindTo(answer) != nil {
			return
		}
		p, err := ber.DecodePacketErr(answer)
		if err != nil || p.Children[0].Value != int64(1) || p.Children[1].Tag != goldap.ApplicationBindResponse || p.Children[1].Children[0].Value != int64(0) {
			t.Errorf("%x lets in", answer)
		}
	})
}
