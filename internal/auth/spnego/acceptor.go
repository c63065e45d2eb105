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

// rejectionError explains why a token was rejected. It is meant for the log and contains no secrets.
type rejectionError string

func (r rejectionError) Error() string { return string(r) }

// rejectf formats a rejectionError. It truncates the text, so that untrusted input cannot flood the log.
func rejectf(format string, args ...any) error {
	const limit = 300
	text := fmt.Sprintf(format, args...)
	if len(text) > limit {
		text = strings.ToValidUTF8(text[:limit], "") + "..."
	}
	return rejectionError(text)
}

// maxClockSkew is the largest accepted difference between the client's clock and the local one (RFC 4120, sections
// 5.5.1 and 10).
const maxClockSkew = 5 * time.Minute

// acceptor validates Kerberos AP-REQ messages for one service, as a GSS-API acceptor. It keeps no state between calls.
type acceptor struct {
	crypto    cryptoProvider
	service   serviceName
	weak      allowedWeakEnctypes
	skew      time.Duration
	pacGroups bool // extract the client's groups from the PAC
}

// securityContext holds the identity of an authenticated Kerberos client and the keys needed to respond to it.
type securityContext struct {
	realm         string
	name          []string
	groups        []string      // group SIDs from the PAC, if pac_groups is on
	expires       time.Time     // end time of the ticket
	sessionKey    encryptionKey // from the ticket
	micKey        encryptionKey // the client's subkey if it sent one, otherwise sessionKey
	authenticator authenticator
	mutual        bool
	sequence      uint32 // the acceptor's initial sequence number
}

// accept validates an AP-REQ that was received from the given address at time now. An invalid one yields a
// rejectionError. Replay detection is left to the caller.
func (a *acceptor) accept(keys serviceKeys, m apReq, from netip.Addr, now time.Time) (*securityContext, error) {
	if m.options.At(optionUseSessionKey) == 1 {
		return nil, rejectf("user-to-user tickets are not supported")
	}
	if !a.service.matches(m.service) {
		return nil, rejectf("ticket is for %q, expected %s", strings.Join(m.service, "/"), a.service)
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
	p := &securityContext{
		realm:         g.realm,
		name:          g.name,
		expires:       g.end,
		sessionKey:    g.sessionKey,
		micKey:        g.sessionKey,
		authenticator: authn,
		sequence:      authn.sequence,
	}
	if a.pacGroups {
		p.groups, err = g.groupSIDs(a.crypto, serviceKey)
		if err != nil {
			return nil, err
		}
	}
	if authn.subkey != nil {
		p.micKey = *authn.subkey
	}
	p.mutual = flags&flagMutual != 0 || m.options.At(optionMutual) == 1
	if p.mutual {
		p.sequence = randomSequence()
	}
	return p, nil
}

// decryptTicket decrypts and parses the ticket in m. It also returns the service key that decrypted it.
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

// validate checks the ticket's flags, validity period, addresses, client name and authorization data.
func (g *encTicketPart) validate(from netip.Addr, now time.Time, skew time.Duration) error {
	switch {
	case g.flags.At(flagInvalid) == 1:
		return rejectf("ticket is not valid yet (INVALID flag is set)")
	case g.start.After(now.Add(skew)):
		return rejectf("ticket is not valid before %v", g.start)
	case g.end.Before(now.Add(-skew)):
		return rejectf("ticket expired at %v", g.end)
	case len(g.addresses) > 0 && !slices.ContainsFunc(g.addresses, func(a typedValue) bool { return a.isAddress(from) }):
		return rejectf("ticket is restricted to other addresses")
	case len(g.transited) > 0 && g.flags.At(flagTransitedPolicyChecked) == 0:
		return rejectf("ticket transited other realms, and the KDC did not check the path")
	case g.flags.At(flagAnonymous) == 1 || isAnonymous(g.realm, g.name):
		return rejectf("anonymous tickets are not accepted")
	case !isValidPrincipal(g.realm, g.name):
		return rejectf("invalid client principal %q in realm %q", g.name, g.realm)
	}
	return checkAuthorizationData(g.authzData)
}

// isAddress reports whether a is a HostAddress equal to from (RFC 4120, section 7.5.3).
func (a typedValue) isAddress(from netip.Addr) bool {
	addr, ok := netip.AddrFromSlice(a.value)
	known := (a.kind == 2 && addr.Is4()) || (a.kind == 24 && addr.Is6())
	return ok && known && addr.Unmap() == from.Unmap()
}

// isValidPrincipal reports whether a principal is safe to use in a request variable: every component must be non-empty
// UTF-8 without control characters.
func isValidPrincipal(realm string, name []string) bool {
	for _, text := range append([]string{realm}, name...) {
		if text == "" || !utf8.ValidString(text) || strings.ContainsFunc(text, unicode.IsControl) {
			return false
		}
	}
	return len(name) > 0
}

// checkAuthorizationData rejects all authorization data except AD-IF-RELEVANT. Other types may restrict the ticket in
// ways that this package does not enforce (RFC 4120, section 5.2.6).
func checkAuthorizationData(all []typedValue) error {
	const ifRelevant = 1
	for _, r := range all {
		if r.kind != ifRelevant {
			return rejectf("token has unsupported authorization data of type %d", r.kind)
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
		return authn, rejectf("authenticator and ticket name different clients")
	case off > a.skew || off < -a.skew:
		return authn, rejectf("clock skew too great: client clock is off by %v", -off.Round(time.Second))
	}
	if authn.subkey != nil {
		if err := a.weak.checkKey(*authn.subkey); err != nil {
			return authn, err
		}
	}
	return authn, checkAuthorizationData(authn.authzData)
}

// GSS-API context flags (RFC 4121, section 4.1.1.1, and RFC 4757, section 7.1).
const (
	flagMutual   = 2
	flagDCEStyle = 0x1000 // authentication completes only after a third leg
)

// contextFlags returns the GSS-API flags from the authenticator checksum (RFC 4121, section 4.1.1). An AP-REQ without
// this checksum was made for another protocol and is rejected. Channel bindings are ignored, because the client may
// connect through a proxy.
func (a *authenticator) contextFlags() (uint32, error) {
	const kind, bindings = 0x8003, 16
	if a.checksumType != kind || len(a.checksum) < 24 || binary.LittleEndian.Uint32(a.checksum) != bindings {
		return 0, rejectf("authenticator has no valid GSS-API checksum")
	}
	flags := binary.LittleEndian.Uint32(a.checksum[20:])
	if flags&flagDCEStyle != 0 {
		return 0, rejectf("client requested DCE-style authentication, whose third leg HTTP does not support")
	}
	return flags, nil
}

// randomSequence returns a random initial sequence number. The top two bits are clear because some clients parse it as
// a signed integer.
func randomSequence() uint32 {
	var text [4]byte
	rand.Read(text[:]) // never returns an error
	return binary.BigEndian.Uint32(text[:]) >> 2
}

// responseToken returns the final token for an authenticated client, or nil if none is needed.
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
		mech = "" // supportedMech appears only in the first response
	}
	return marshalNegTokenResp(acceptCompleted, mech, token, mic)
}

// apRepToken returns the AP-REP, wrapped as a Kerberos GSS-API token (RFC 4121, section 4.1).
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

// apReq extracts the AP-REQ from the Kerberos GSS-API token (RFC 4121, section 4.1).
func (o clientToken) apReq() (apReq, error) {
	mech, inner, err := unwrapGSSToken(o.token)
	switch {
	case err != nil:
		return apReq{}, err
	case !mech.isKerberos():
		return apReq{}, rejectf("unsupported GSS-API mechanism: %s", mech)
	case !bytes.HasPrefix(inner, []byte{1, 0}):
		return apReq{}, rejectf("Kerberos token is not an AP-REQ")
	}
	return parseAPReq(inner[2:])
}
