package ldap

import (
	"bufio"
	"bytes"
	"net"
	"testing"

	ber "github.com/go-asn1-ber/asn1-ber"
	goldap "github.com/go-ldap/ldap/v3"
)

// writeOnlyConn is a net.Conn that records writes. Tests supply the server's responses separately.
type writeOnlyConn struct {
	net.Conn
	bytes.Buffer
}

func (c *writeOnlyConn) Write(p []byte) (int, error) { return c.Buffer.Write(p) }
func (c *writeOnlyConn) Read([]byte) (int, error)    { panic("unexpected read from writeOnlyConn") }

func bindWithResponse(response []byte) error {
	b := &bindConn{conn: &writeOnlyConn{}, in: bufio.NewReader(bytes.NewReader(response))}
	return b.bind("uid=alice", "secret")
}

// ldapResult encodes an LDAP response message with the given messageID, type and result code.
func ldapResult(id int64, kind ber.Tag, code int) []byte {
	message := ber.NewSequence("")
	message.AppendChild(ber.NewInteger(ber.ClassUniversal, ber.TypePrimitive, ber.TagInteger, id, ""))
	body := ber.Encode(ber.ClassApplication, ber.TypeConstructed, kind, nil, "")
	body.AppendChild(ber.NewInteger(ber.ClassUniversal, ber.TypePrimitive, ber.TagEnumerated, code, ""))
	body.AppendChild(ber.NewString(ber.ClassUniversal, ber.TypePrimitive, ber.TagOctetString, "", ""))
	body.AppendChild(ber.NewString(ber.ClassUniversal, ber.TypePrimitive, ber.TagOctetString, "why", ""))
	message.AppendChild(body)
	return message.Bytes()
}

// Only a successful BindResponse with the request's messageID authenticates the user.
func TestBindAcceptsOnlyMatchingSuccessResponse(t *testing.T) {
	good := ldapResult(1, goldap.ApplicationBindResponse, goldap.LDAPResultSuccess)
	if err := bindWithResponse(good); err != nil {
		t.Errorf("bind with a successful response = %v", err)
	}

	for name, tt := range map[string]struct {
		response []byte
		want     uint16
	}{
		"a wrong password":         {ldapResult(1, goldap.ApplicationBindResponse, goldap.LDAPResultInvalidCredentials), goldap.LDAPResultInvalidCredentials},
		"SASL bind in progress":    {ldapResult(1, goldap.ApplicationBindResponse, goldap.LDAPResultSaslBindInProgress), goldap.LDAPResultSaslBindInProgress},
		"earlier messageID":        {ldapResult(0, goldap.ApplicationBindResponse, goldap.LDAPResultSuccess), goldap.ErrorUnexpectedResponse},
		"later messageID":          {ldapResult(2, goldap.ApplicationBindResponse, goldap.LDAPResultSuccess), goldap.ErrorUnexpectedResponse},
		"search response":          {ldapResult(1, goldap.ApplicationSearchResultDone, goldap.LDAPResultSuccess), goldap.ErrorUnexpectedResponse},
		"truncated response":       {good[:len(good)-1], goldap.ErrorNetwork},
		"nothing":                  {nil, goldap.ErrorNetwork},
		"declared length of 2 GiB": {[]byte("\x30\x84\x7f\xff\xff\xff"), goldap.ErrorNetwork},
	} {
		if err := bindWithResponse(tt.response); !goldap.IsErrorWithCode(err, tt.want) {
			t.Errorf("%s = %v, want code %d", name, err, tt.want)
		}
	}

	for _, creds := range [][2]string{{"", "secret"}, {"uid=alice", ""}} {
		b := &bindConn{conn: &writeOnlyConn{}, in: bufio.NewReader(bytes.NewReader(good))}
		if err := b.bind(creds[0], creds[1]); err == nil {
			t.Errorf("%q logs in with the password %q", creds[0], creds[1])
		}
	}
}

// FuzzBind checks that a bind succeeds only if the server's data starts with a matching, successful BindResponse.
func FuzzBind(f *testing.F) {
	f.Add(ldapResult(1, goldap.ApplicationBindResponse, goldap.LDAPResultSuccess))
	f.Add(ldapResult(1, goldap.ApplicationBindResponse, goldap.LDAPResultInvalidCredentials))
	f.Add([]byte("\x30\x80\x00\x00"))
	f.Fuzz(func(t *testing.T, response []byte) {
		if bindWithResponse(response) != nil {
			return
		}
		p, err := ber.DecodePacketErr(response)
		if err != nil || p.Children[0].Value != int64(1) || p.Children[1].Tag != goldap.ApplicationBindResponse || p.Children[1].Children[0].Value != int64(0) {
			t.Errorf("response %x was accepted", response)
		}
	})
}
