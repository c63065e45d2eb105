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
func (a *acceptor) accept(keys serviceKeys, req apReq, from netip.Addr, now time.Time) (*securityContext, error) {
	if req.options.At(optionUseSessionKey) == 1 {
		return nil, rejectf("user-to-user tickets are not supported")
	}
	if !a.service.matches(req.service) {
		return nil, rejectf("ticket is for %q, expected %s", strings.Join(req.service, "/"), a.service)
	}

	part, serviceKey, err := a.decryptTicket(keys, req)
	if err != nil {
		return nil, err
	}

	if err := part.validate(from, now, a.skew); err != nil {
		return nil, err
	}

	authn, err := a.decryptAuthenticator(req, part, now)
	if err != nil {
		return nil, err
	}

	flags, err := authn.contextFlags()
	if err != nil {
		return nil, err
	}

	context := &securityContext{
		realm:         part.realm,
		name:          part.name,
		expires:       part.end,
		sessionKey:    part.sessionKey,
		micKey:        part.sessionKey,
		authenticator: authn,
		sequence:      authn.sequence,
	}

	if a.pacGroups {
		context.groups, err = part.groupSIDs(a.crypto, serviceKey)
		if err != nil {
			return nil, err
		}
	}

	if authn.subkey != nil {
		context.micKey = *authn.subkey
	}

	context.mutual = flags&flagMutual != 0 || req.options.At(optionMutual) == 1
	if context.mutual {
		context.sequence = randomSequence()
	}
	return context, nil
}

// decryptTicket decrypts and parses the ticket in req. It also returns the service key that decrypted it.
func (a *acceptor) decryptTicket(keys serviceKeys, req apReq) (part encTicketPart, serviceKey encryptionKey, err error) {
	if err := a.weak.checkEnctype(req.ticket.enctype); err != nil {
		return part, serviceKey, err
	}

	candidates, err := keys.find(req.realm, req.service, req.ticket)
	if err != nil {
		return part, serviceKey, err
	}

	var plain []byte
	for _, serviceKey = range candidates {
		if plain, err = req.ticket.decrypt(a.crypto, serviceKey, usageTicket, "ticket"); err == nil {
			break
		}
	}
	if err != nil {
		return part, serviceKey, err
	}

	if part, err = parseEncTicketPart(plain); err != nil {
		return part, serviceKey, err
	}
	return part, serviceKey, a.weak.checkKey(part.sessionKey)
}

// validate checks the ticket's flags, validity period, addresses, client name and authorization data.
func (e *encTicketPart) validate(from netip.Addr, now time.Time, skew time.Duration) error {
	switch {
	case e.flags.At(flagInvalid) == 1:
		return rejectf("ticket is not valid yet (INVALID flag is set)")
	case e.start.After(now.Add(skew)):
		return rejectf("ticket is not valid before %v", e.start)
	case e.end.Before(now.Add(-skew)):
		return rejectf("ticket expired at %v", e.end)
	case len(e.addresses) > 0 && !slices.ContainsFunc(e.addresses, func(value typedValue) bool { return value.isAddress(from) }):
		return rejectf("ticket is restricted to other addresses")
	case len(e.transited) > 0 && e.flags.At(flagTransitedPolicyChecked) == 0:
		return rejectf("ticket transited other realms, and the KDC did not check the path")
	case e.flags.At(flagAnonymous) == 1 || isAnonymous(e.realm, e.name):
		return rejectf("anonymous tickets are not accepted")
	case !isValidPrincipal(e.realm, e.name):
		return rejectf("invalid client principal %q in realm %q", e.name, e.realm)
	}
	return checkAuthorizationData(e.authzData)
}

// isAddress reports whether a is a HostAddress equal to from (RFC 4120, section 7.5.3).
func (v typedValue) isAddress(from netip.Addr) bool {
	addr, ok := netip.AddrFromSlice(v.value)
	known := (v.kind == 2 && addr.Is4()) || (v.kind == 24 && addr.Is6())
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

func (a *acceptor) decryptAuthenticator(req apReq, part encTicketPart, now time.Time) (authn authenticator, err error) {
	plain, err := req.authenticator.decrypt(a.crypto, part.sessionKey, usageAuthenticator, "authenticator")
	if err != nil {
		return authn, err
	}

	if authn, err = parseAuthenticator(plain); err != nil {
		return authn, err
	}

	off := now.Sub(authn.clientTime())
	switch {
	case authn.realm != part.realm || !slices.Equal(authn.name, part.name):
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
func (a *acceptor) responseToken(t clientToken, context *securityContext) (token []byte, err error) {
	if context.mutual {
		if token, err = a.apRepToken(t, context); err != nil {
			return nil, err
		}
	}

	if t.rawKerberos {
		return token, nil
	}

	mic, err := context.responseMIC(a.crypto, t)
	if err != nil {
		return nil, err
	}

	mech := t.mech
	if t.continuation {
		mech = "" // supportedMech appears only in the first response
	}
	return marshalNegTokenResp(acceptCompleted, mech, token, mic)
}

// apRepToken returns the AP-REP, wrapped as a Kerberos GSS-API token (RFC 4121, section 4.1).
func (a *acceptor) apRepToken(token clientToken, context *securityContext) ([]byte, error) {
	m, err := marshalAPRep(a.crypto, context.sessionKey, context.authenticator, context.sequence)
	if err != nil {
		return nil, err
	}
	mech, _, err := unwrapGSSToken(token.token)
	if err != nil {
		return nil, err
	}
	return wrapGSSToken(mech, append([]byte{2, 0}, m...))
}

// apReq extracts the AP-REQ from the Kerberos GSS-API token (RFC 4121, section 4.1).
func (t clientToken) apReq() (apReq, error) {
	mech, inner, err := unwrapGSSToken(t.token)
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
