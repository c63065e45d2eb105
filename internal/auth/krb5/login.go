package krb5

import (
	"context"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/jcmturner/gokrb5/v8/crypto"
	"github.com/jcmturner/gokrb5/v8/gssapi"
	"github.com/jcmturner/gokrb5/v8/iana/chksumtype"
	"github.com/jcmturner/gokrb5/v8/iana/flags"
	"github.com/jcmturner/gokrb5/v8/iana/keyusage"
	"github.com/jcmturner/gokrb5/v8/messages"
	"github.com/jcmturner/gokrb5/v8/types"
	"golang.org/x/crypto/cryptobyte"
	"golang.org/x/crypto/cryptobyte/asn1"
)

// SecContext is one login to a server. Its methods are what go-ldap calls a GSSAPIClient.
type SecContext struct {
	ticket        ticket
	authenticator types.Authenticator
	started       bool
	key           *types.EncryptionKey // of what follows, once the server has shown who it is
	done          bool
}

// Login has do log in to the service with a Login. It fails when the server lets in without having shown that it has
// the service's key.
func (c *Client) Login(ctx context.Context, service string, do func(*SecContext) error) error {
	t, err := c.serviceTicket(ctx, service)
	if err != nil {
		return err
	}
	l := &SecContext{ticket: t}
	if l.authenticator, err = types.NewAuthenticator(c.realm, types.NewPrincipalName(nameType, c.name)); err != nil {
		return err
	}
	if err = do(l); err == nil && !l.done {
		err = errors.New("the server lets in without having shown who it is")
	}
	if err != nil {
		c.evictTicket(service) // its key may be a new one
	}
	return err
}

// krb5OID is the number of Kerberos among the mechanisms: RFC 4121, 1.
var krb5OID = []byte{0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x12, 0x01, 0x02, 0x02}

// Kinds of tokens: RFC 4121, 4.1.
const (
	tokenIDAPReq = 0x0100
	tokenIDAPRep = 0x0200
)

// gssTokenTag is the tag around a token: RFC 2743, 3.1.
const gssTokenTag = asn1.Tag(0x60)

// InitSecContext gives the token with the ticket, and then reads the server's answer to it.
func (l *SecContext) InitSecContext(_ string, input []byte) (token []byte, more bool, err error) {
	defer recoverAsError(&err)
	if l.started {
		return nil, false, l.verifyAPRep(input)
	}
	l.started = true
	token, err = l.apReqToken()
	return token, true, err
}

// InitSecContextWithOptions is InitSecContext.
func (l *SecContext) InitSecContextWithOptions(service string, input []byte, _ []int) ([]byte, bool, error) {
	return l.InitSecContext(service, input)
}

// DeleteSecContext has nothing to do.
func (l *SecContext) DeleteSecContext() error { return nil }

// apReqToken is the token with the ticket. It wants the server to show who it is: RFC 4121, 4.1.1.
func (l *SecContext) apReqToken() ([]byte, error) {
	sum := binary.LittleEndian.AppendUint32(nil, 16)
	sum = append(sum, make([]byte, 16)...) // bound to no channel
	sum = binary.LittleEndian.AppendUint32(sum, gssapi.ContextFlagMutual|gssapi.ContextFlagInteg)
	l.authenticator.Cksum = types.Checksum{CksumType: chksumtype.GSSAPI, Checksum: sum}
	req, err := messages.NewAPReq(l.ticket.Ticket, l.ticket.key, l.authenticator)
	if err != nil {
		return nil, err
	}
	types.SetFlag(&req.APOptions, flags.APOptionMutualRequired)
	text, err := req.Marshal()
	if err != nil {
		return nil, err
	}
	var b cryptobyte.Builder
	b.AddASN1(gssTokenTag, func(b *cryptobyte.Builder) {
		b.AddBytes(krb5OID)
		b.AddUint16(tokenIDAPReq)
		b.AddBytes(text)
	})
	return b.Bytes()
}

// verifyAPRep takes the server's AP-REP: who has the service's key can say when we asked (RFC 4120, 3.2.5).
func (l *SecContext) verifyAPRep(input []byte) error {
	token, inner := cryptobyte.String(input), cryptobyte.String(nil)
	var oid []byte
	var kind uint16
	if !token.ReadASN1(&inner, gssTokenTag) || !inner.ReadBytes(&oid, len(krb5OID)) || string(oid) != string(krb5OID) || !inner.ReadUint16(&kind) || kind != tokenIDAPRep {
		return errors.New("the server does not show who it is")
	}
	var rep messages.APRep
	if err := rep.Unmarshal(inner); err != nil {
		return err
	}
	text, err := crypto.DecryptEncPart(rep.EncPart, l.ticket.key, keyusage.AP_REP_ENCPART)
	if err != nil {
		return fmt.Errorf("the server is not the one that the ticket is for: %w", err)
	}
	var part messages.EncAPRepPart
	if err := part.Unmarshal(text); err != nil {
		return err
	}
	if part.CTime.Unix() != l.authenticator.CTime.Unix() || part.Cusec != l.authenticator.Cusec {
		return errors.New("the server's answer is to another login")
	}
	l.key = &l.ticket.key
	if len(part.Subkey.KeyValue) > 0 {
		l.key = &part.Subkey
	}
	return nil
}

// noSecurityLayer is the bit, and the choice, of no protection of what follows: RFC 4752, 3.3. TLS does that.
const noSecurityLayer = 1

// NegotiateSaslAuth answers which protection what follows has.
func (l *SecContext) NegotiateSaslAuth(offer []byte, _ string) (choice []byte, err error) {
	defer recoverAsError(&err)
	if l.key == nil {
		return nil, errors.New("the server does not show who it is")
	}
	layers, err := l.unwrap(offer)
	switch {
	case err != nil:
		return nil, err
	case len(layers) != 4 || layers[0]&noSecurityLayer == 0:
		return nil, errors.New("the server wants SASL to protect the connection, which only TLS does here")
	}
	choice, err = l.wrap([]byte{noSecurityLayer, 0, 0, 0})
	l.done = err == nil
	return choice, err
}

// Of the header of a wrapped token: RFC 4121, 4.2.6.2.
const (
	wrapHeaderLen      = 16
	flagSentByAcceptor = 1
	flagSealed         = 2
	flagAcceptorSubkey = 4
)

// unwrap reads what the server signed.
func (l *SecContext) unwrap(token []byte) ([]byte, error) {
	errMalformed := errors.New("the server's offer is damaged")
	if len(token) <= wrapHeaderLen || token[0] != 5 || token[1] != 4 || token[2]&(flagSentByAcceptor|flagSealed) != flagSentByAcceptor {
		return nil, errMalformed
	}
	sum, rrc := int(binary.BigEndian.Uint16(token[4:])), int(binary.BigEndian.Uint16(token[6:]))
	body := token[wrapHeaderLen:]
	rrc %= len(body)
	body = append(append([]byte{}, body[rrc:]...), body[:rrc]...)
	if sum > len(body) {
		return nil, errMalformed
	}
	text, got := body[:len(body)-sum], body[len(body)-sum:]
	want, err := l.checksum(text, token[:wrapHeaderLen], keyusage.GSSAPI_ACCEPTOR_SEAL)
	if err != nil {
		return nil, err
	}
	if subtle.ConstantTimeCompare(got, want) != 1 {
		return nil, errMalformed
	}
	return text, nil
}

// wrap signs text for the server.
func (l *SecContext) wrap(text []byte) ([]byte, error) {
	header := []byte{5, 4, flagAcceptorSubkey, 0xff, 0, 0, 0, 0}
	if l.key == &l.ticket.key {
		header[2] = 0
	}
	header = binary.BigEndian.AppendUint64(header, uint64(l.authenticator.SeqNumber))
	sum, err := l.checksum(text, header, keyusage.GSSAPI_INITIATOR_SEAL)
	binary.BigEndian.PutUint16(header[4:], uint16(len(sum)))
	return append(append(header, text...), sum...), err
}

// checksum signs a text and the header of its token, whose two lengths count as 0.
func (l *SecContext) checksum(text, header []byte, usage uint32) ([]byte, error) {
	e, err := crypto.GetEtype(l.key.KeyType)
	if err != nil {
		return nil, err
	}
	all := append(append([]byte{}, text...), header...)
	clear(all[len(text)+4 : len(text)+8])
	return e.GetChecksumHash(l.key.KeyValue, all, usage)
}
