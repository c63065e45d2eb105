package spnego

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// rejectionError is what is wrong with a token: for the log, without anything secret.
type rejectionError string

func (r rejectionError) Error() string { return string(r) }

// rejectf makes a refusal, and cuts off what strangers put into it to fill the log.
func rejectf(format string, args ...any) error {
	const limit = 300
	text := fmt.Sprintf(format, args...)
	if len(text) > limit {
		text = strings.ToValidUTF8(text[:limit], "") + "..."
	}
	return rejectionError(text)
}

// maxClockSkew is how far a client's clock may be off: RFC 4120, 5.5.1 and 10.
const maxClockSkew = 5 * time.Minute

// acceptor judges AP-REQs for one service. It remembers nothing of them.
type acceptor struct {
	crypto    cryptoProvider
	service   serviceName
	weak      allowedWeakEnctypes
	skew      time.Duration
	pacGroups bool // those of the client are looked for
}

// securityContext is who made an AP-REQ, and what it takes to answer.
type securityContext struct {
	realm         string
	name          []string
	groups        []string      // as the KDC says, if it is asked for them
	expires       time.Time     // the end of the ticket
	sessionKey    encryptionKey // of the ticket
	micKey        encryptionKey // of MICs
	authenticator authenticator
	mutual        bool
	sequence      uint32 // of our first message
}

// accept judges an AP-REQ that came at now from the address. Whatever is wrong is a refusal. Whether it came
// before is for others to find out.
func (a *acceptor) accept(keys serviceKeys, m apReq, from netip.Addr, now time.Time) (*securityContext, error) {
	if m.options.At(optionUseSessionKey) == 1 {
		return nil, rejectf("the ticket is for a user, and not for a service")
	}
	if !a.service.matches(m.service) {
		return nil, rejectf("the ticket is for %q, and not for %s", strings.Join(m.service, "/"), a.service)
	}
	g, serviceKey, err := a.decryptTicket(keys, m)
	if err != nil {
		return nil, err
	}
	if err := g.validate(from, now, a.skew); err != nil {
		return nil, err
	}
	authn, err := a.decryptAuthenticator(m, g, now)
	if err != nil {
		return nil, err
	}
	flags, err := authn.contextFlags()
	if err != nil {
		return nil, err
	}
	p := &securityContext{realm: g.realm, name: g.name, expires: g.end, sessionKey: g.sessionKey, micKey: g.sessionKey, authenticator: authn, sequence: authn.sequence}
	if a.pacGroups {
		if p.groups, err = g.groupSIDs(a.crypto, serviceKey); err != nil {
			return nil, err
		}
	}
	if authn.subkey != nil {
		p.micKey = *authn.subkey
	}
	if p.mutual = flags&flagMutual != 0 || m.options.At(optionMutual) == 1; p.mutual {
		p.sequence = randomSequence()
	}
	return p, nil
}

// decryptTicket also gives the key that the ticket is sealed with.
func (a *acceptor) decryptTicket(keys serviceKeys, m apReq) (g encTicketPart, serviceKey encryptionKey, err error) {
	if err := a.weak.checkEnctype(m.ticket.enctype); err != nil {
		return g, serviceKey, err
	}
	candidates, err := keys.find(m.realm, m.service, m.ticket)
	if err != nil {
		return g, serviceKey, err
	}
	var plain []byte
	for _, serviceKey = range candidates {
		if plain, err = m.ticket.decrypt(a.crypto, serviceKey, usageTicket, "ticket"); err == nil {
			break
		}
	}
	if err != nil {
		return g, serviceKey, err
	}
	if g, err = parseEncTicketPart(plain); err != nil {
		return g, serviceKey, err
	}
	return g, serviceKey, a.weak.checkKey(g.sessionKey)
}

// validate says what speaks against the ticket.
func (g *encTicketPart) validate(from netip.Addr, now time.Time, skew time.Duration) error {
	switch {
	case g.flags.At(flagInvalid) == 1:
		return rejectf("the ticket is not valid yet")
	case g.start.After(now.Add(skew)):
		return rejectf("the ticket begins at %v", g.start)
	case g.end.Before(now.Add(-skew)):
		return rejectf("the ticket ended at %v", g.end)
	case len(g.addresses) > 0 && !slices.ContainsFunc(g.addresses, func(a typedValue) bool { return a.isAddress(from) }):
		return rejectf("the ticket is for clients at other addresses")
	case len(g.transited) > 0 && g.flags.At(flagTransitedPolicyChecked) == 0:
		return rejectf("the ticket came through other realms, and the KDC did not check which")
	case g.flags.At(flagAnonymous) == 1 || isAnonymous(g.realm, g.name):
		return rejectf("the ticket does not say whose it is")
	case !isValidPrincipal(g.realm, g.name):
		return rejectf("the client's name %q in realm %q is none", g.name, g.realm)
	}
	return checkAuthorizationData(g.authzData)
}

// isAddress says whether the pair is that address: RFC 4120, 7.5.3.
func (a typedValue) isAddress(from netip.Addr) bool {
	addr, ok := netip.AddrFromSlice(a.value)
	known := a.kind == 2 && addr.Is4() || a.kind == 24 && addr.Is6()
	return ok && known && addr.Unmap() == from.Unmap()
}

// isValidPrincipal says whether a name can stand in a variable.
func isValidPrincipal(realm string, name []string) bool {
	for _, text := range append([]string{realm}, name...) {
		if text == "" || !utf8.ValidString(text) || strings.ContainsFunc(text, unicode.IsControl) {
			return false
		}
	}
	return len(name) > 0
}

// checkAuthorizationData says that a ticket may be restricted in a way that is not known here. Those who do not need
// to be understood are inside of AD-IF-RELEVANT: RFC 4120, 5.2.6.
func checkAuthorizationData(all []typedValue) error {
	const ifRelevant = 1
	for _, r := range all {
		if r.kind != ifRelevant {
			return rejectf("the ticket is restricted in a way that is not known here (authorization data of type %d)", r.kind)
		}
	}
	return nil
}

func (a *acceptor) decryptAuthenticator(m apReq, g encTicketPart, now time.Time) (authn authenticator, err error) {
	plain, err := m.authenticator.decrypt(a.crypto, g.sessionKey, usageAuthenticator, "authenticator")
	if err != nil {
		return authn, err
	}
	if authn, err = parseAuthenticator(plain); err != nil {
		return authn, err
	}
	off := now.Sub(authn.clientTime())
	switch {
	case authn.realm != g.realm || !slices.Equal(authn.name, g.name):
		return authn, rejectf("the authenticator is another client's")
	case off > a.skew || off < -a.skew:
		return authn, rejectf("the client's clock is off by %v", -off.Round(time.Second))
	}
	if authn.subkey != nil {
		if err := a.weak.checkKey(*authn.subkey); err != nil {
			return authn, err
		}
	}
	return authn, checkAuthorizationData(authn.authzData)
}

// Flags of a context: RFC 4121, 4.1.1.1 and RFC 4757, 7.1.
const (
	flagMutual   = 2
	flagDCEStyle = 0x1000 // the client is in only after a third leg
)

// contextFlags reads the checksum of RFC 4121, 4.1.1. Bindings to a channel are not looked at: there may be a
// proxy between. Without such a checksum the AP-REQ was made for another protocol.
func (a *authenticator) contextFlags() (uint32, error) {
	const kind, bindings = 0x8003, 16
	if a.checksumType != kind || len(a.checksum) < 24 || binary.LittleEndian.Uint32(a.checksum) != bindings {
		return 0, rejectf("the authenticator was not made for this protocol")
	}
	flags := binary.LittleEndian.Uint32(a.checksum[20:])
	if flags&flagDCEStyle != 0 {
		return 0, rejectf("the client wants a third leg, which HTTP has not")
	}
	return flags, nil
}

// randomSequence has the highest bits clear: some clients take it for a number with a sign.
func randomSequence() uint32 {
	var text [4]byte
	rand.Read(text[:]) // it never fails
	return binary.BigEndian.Uint32(text[:]) >> 2
}

// responseToken is the token that answers an offer whose client is let in; nil where there is nothing to say.
func (a *acceptor) responseToken(o clientToken, p *securityContext) (token []byte, err error) {
	if p.mutual {
		if token, err = a.apRepToken(o, p); err != nil {
			return nil, err
		}
	}
	if o.rawKerberos {
		return token, nil
	}
	mic, err := p.responseMIC(a.crypto, o)
	if err != nil {
		return nil, err
	}
	mech := o.mech
	if o.continuation {
		mech = "" // only the first reply names it
	}
	return marshalNegTokenResp(acceptCompleted, mech, token, mic)
}

// apRepToken is the AP-REP as a token of the mechanism: RFC 4121, 4.1.
func (a *acceptor) apRepToken(o clientToken, p *securityContext) ([]byte, error) {
	m, err := marshalAPRep(a.crypto, p.sessionKey, p.authenticator, p.sequence)
	if err != nil {
		return nil, err
	}
	mech, _, err := unwrapGSSToken(o.token)
	if err != nil {
		return nil, err
	}
	return wrapGSSToken(mech, append([]byte{2, 0}, m...))
}

// apReq is the AP-REQ in the token of the mechanism: RFC 4121, 4.1.
func (o clientToken) apReq() (apReq, error) {
	mech, inner, err := unwrapGSSToken(o.token)
	switch {
	case err != nil:
		return apReq{}, err
	case !mech.isKerberos():
		return apReq{}, rejectf("the token is of %s", mech)
	case !bytes.HasPrefix(inner, []byte{1, 0}):
		return apReq{}, rejectf("the token inside is no AP-REQ")
	}
	return parseAPReq(inner[2:])
}
