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

// SecContext is the initiator's GSS-API security context for one SASL bind. It implements go-ldap's GSSAPIClient
// interface.
type SecContext struct {
	ticket        ticket
	authenticator types.Authenticator
	started       bool
	key           *types.EncryptionKey // key for Wrap tokens; set once the server has authenticated itself
	done          bool
}

// Login obtains a ticket for service and calls do to perform the bind with a new SecContext. It fails if the server
// accepts the bind without completing mutual authentication.
func (c *Client) Login(ctx context.Context, service string, do func(*SecContext) error) error {
	t, err := c.serviceTicket(ctx, service)
	if err != nil {
		return err
	}

	s := &SecContext{ticket: t}
	s.authenticator, err = types.NewAuthenticator(c.realm, types.NewPrincipalName(nameType, c.name))
	if err != nil {
		return err
	}

	if err = do(s); err == nil && !s.done {
		err = errors.New("server accepted the bind without completing mutual authentication")
	}
	if err != nil {
		c.evictTicket(service) // the service's key may have changed
	}
	return err
}

// krb5OID is the DER-encoded OID of the Kerberos V5 GSS-API mechanism (RFC 4121, section 1).
var krb5OID = []byte{0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x12, 0x01, 0x02, 0x02}

// TOK_ID values of context establishment tokens (RFC 4121, section 4.1).
const (
	tokenIDAPReq = 0x0100
	tokenIDAPRep = 0x0200
)

// gssTokenTag is the ASN.1 tag that frames a GSS-API context token (RFC 2743, section 3.1).
const gssTokenTag = asn1.Tag(0x60)

// InitSecContext returns the AP-REQ token on the first call, and verifies the server's AP-REP token on the second.
func (c *SecContext) InitSecContext(_ string, input []byte) (token []byte, more bool, err error) {
	defer recoverAsError(&err)
	if c.started {
		return nil, false, c.verifyAPRep(input)
	}
	c.started = true
	token, err = c.apReqToken()
	return token, true, err
}

// InitSecContextWithOptions calls InitSecContext and ignores the options.
func (c *SecContext) InitSecContextWithOptions(service string, input []byte, _ []int) ([]byte, bool, error) {
	return c.InitSecContext(service, input)
}

// DeleteSecContext does nothing; a SecContext holds no resources.
func (c *SecContext) DeleteSecContext() error { return nil }

// apReqToken builds the initial context token, an AP-REQ that requests mutual authentication (RFC 4121, section 4.1.1).
func (c *SecContext) apReqToken() ([]byte, error) {
	sum := binary.LittleEndian.AppendUint32(nil, 16)
	sum = append(sum, make([]byte, 16)...) // no channel bindings
	sum = binary.LittleEndian.AppendUint32(sum, gssapi.ContextFlagMutual|gssapi.ContextFlagInteg)
	c.authenticator.Cksum = types.Checksum{CksumType: chksumtype.GSSAPI, Checksum: sum}

	req, err := messages.NewAPReq(c.ticket.Ticket, c.ticket.key, c.authenticator)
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

// verifyAPRep authenticates the server. Only a holder of the service key can return the authenticator's timestamp in an
// AP-REP (RFC 4120, section 3.2.5).
func (c *SecContext) verifyAPRep(input []byte) error {
	token := cryptobyte.String(input)
	inner := cryptobyte.String(nil)
	var oid []byte
	var kind uint16
	if !token.ReadASN1(&inner, gssTokenTag) || !inner.ReadBytes(&oid, len(krb5OID)) || string(oid) != string(krb5OID) ||
		!inner.ReadUint16(&kind) || kind != tokenIDAPRep {
		return errors.New("mutual authentication failed: server sent no AP-REP")
	}

	var rep messages.APRep
	if err := rep.Unmarshal(inner); err != nil {
		return err
	}

	text, err := crypto.DecryptEncPart(rep.EncPart, c.ticket.key, keyusage.AP_REP_ENCPART)
	if err != nil {
		return fmt.Errorf("mutual authentication failed: cannot decrypt AP-REP: %w", err)
	}

	var part messages.EncAPRepPart
	if err := part.Unmarshal(text); err != nil {
		return err
	}

	if part.CTime.Unix() != c.authenticator.CTime.Unix() || part.Cusec != c.authenticator.Cusec {
		return errors.New("mutual authentication failed: AP-REP timestamp does not match the request")
	}

	c.key = &c.ticket.key
	if len(part.Subkey.KeyValue) > 0 {
		c.key = &part.Subkey
	}
	return nil
}

// noSecurityLayer is the SASL bit for "no security layer" (RFC 4752, section 3.3). The client always selects it and
// relies on TLS instead.
const noSecurityLayer = 1

// NegotiateSaslAuth verifies the server's offer of SASL security layers and returns a token that selects none.
func (c *SecContext) NegotiateSaslAuth(offer []byte, _ string) (choice []byte, err error) {
	defer recoverAsError(&err)
	if c.key == nil {
		return nil, errors.New("mutual authentication failed: server sent no AP-REP")
	}

	layers, err := c.unwrap(offer)
	switch {
	case err != nil:
		return nil, err
	case len(layers) != 4 || layers[0]&noSecurityLayer == 0:
		return nil, errors.New("server requires a SASL security layer, which is not supported; use TLS instead")
	}

	choice, err = c.wrap([]byte{noSecurityLayer, 0, 0, 0})
	c.done = err == nil
	return choice, err
}

// Length and flags of a Wrap token's header (RFC 4121, section 4.2.6.2).
const (
	wrapHeaderLen      = 16
	flagSentByAcceptor = 1
	flagSealed         = 2
	flagAcceptorSubkey = 4
)

// unwrap verifies an integrity-protected Wrap token from the server and returns its payload.
func (c *SecContext) unwrap(token []byte) ([]byte, error) {
	errMalformed := errors.New("malformed SASL security layer token from server")
	if len(token) <= wrapHeaderLen || token[0] != 5 || token[1] != 4 || token[2]&(flagSentByAcceptor|flagSealed) != flagSentByAcceptor {
		return nil, errMalformed
	}

	sum := int(binary.BigEndian.Uint16(token[4:]))
	rrc := int(binary.BigEndian.Uint16(token[6:]))
	body := token[wrapHeaderLen:]
	rrc %= len(body)
	body = append(append([]byte{}, body[rrc:]...), body[:rrc]...)
	if sum > len(body) {
		return nil, errMalformed
	}

	text := body[:len(body)-sum]
	got := body[len(body)-sum:]
	want, err := c.checksum(text, token[:wrapHeaderLen], keyusage.GSSAPI_ACCEPTOR_SEAL)
	if err != nil {
		return nil, err
	}

	if subtle.ConstantTimeCompare(got, want) != 1 {
		return nil, errMalformed
	}
	return text, nil
}

// wrap returns text in an integrity-protected Wrap token.
func (c *SecContext) wrap(text []byte) ([]byte, error) {
	header := []byte{5, 4, flagAcceptorSubkey, 0xff, 0, 0, 0, 0}
	if c.key == &c.ticket.key {
		header[2] = 0
	}
	header = binary.BigEndian.AppendUint64(header, uint64(c.authenticator.SeqNumber))
	sum, err := c.checksum(text, header, keyusage.GSSAPI_INITIATOR_SEAL)
	binary.BigEndian.PutUint16(header[4:], uint16(len(sum)))
	return append(append(header, text...), sum...), err
}

// checksum computes the checksum of a Wrap token over its payload and header, with the EC and RRC fields zeroed.
func (c *SecContext) checksum(text, header []byte, usage uint32) ([]byte, error) {
	e, err := crypto.GetEtype(c.key.KeyType)
	if err != nil {
		return nil, err
	}
	all := append(append([]byte{}, text...), header...)
	clear(all[len(text)+4 : len(text)+8])
	return e.GetChecksumHash(c.key.KeyValue, all, usage)
}
