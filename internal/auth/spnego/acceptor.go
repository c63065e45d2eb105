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

// refusal is what is wrong with a token: for the log, without anything secret.
type refusal string

func (r refusal) Error() string { return string(r) }

// refused makes a refusal, and cuts off what strangers put into it to fill the log.
func refused(format string, args ...any) error {
	const most = 300
	text := fmt.Sprintf(format, args...)
	if len(text) > most {
		text = strings.ToValidUTF8(text[:most], "") + "..."
	}
	return refusal(text)
}

// longestSkew is how far a client's clock may be off: RFC 4120, 5.5.1 and 10.
const longestSkew = 5 * time.Minute

// acceptor judges AP-REQs for one service. It remembers nothing of them.
type acceptor struct {
	lib     sealer
	service service
	weak    weakness
	skew    time.Duration
	groups  bool // those of the client are looked for
}

// peer is who made an AP-REQ, and what it takes to answer.
type peer struct {
	realm    string
	name     []string
	groups   []string  // as the KDC says, if it is asked for them
	until    time.Time // the end of the ticket
	session  key       // of the ticket
	key      key       // of MICs
	proof    authenticator
	mutual   bool
	sequence uint32 // of our first message
}

// accept judges an AP-REQ that came at now from the address. Whatever is wrong is a refusal. Whether it came
// before is for others to find out.
func (a *acceptor) accept(keys ring, m apReq, from netip.Addr, now time.Time) (*peer, error) {
	if m.options.At(optionUseSessionKey) == 1 {
		return nil, refused("the ticket is for a user, and not for a service")
	}
	if !a.service.is(m.service) {
		return nil, refused("the ticket is for %q, and not for %s", strings.Join(m.service, "/"), a.service)
	}
	g, sealedWith, err := a.openTicket(keys, m)
	if err != nil {
		return nil, err
	}
	if err := g.check(from, now, a.skew); err != nil {
		return nil, err
	}
	proof, err := a.openAuthenticator(m, g, now)
	if err != nil {
		return nil, err
	}
	flags, err := proof.contextFlags()
	if err != nil {
		return nil, err
	}
	p := &peer{realm: g.realm, name: g.name, until: g.end, session: g.session, key: g.session, proof: proof, sequence: proof.sequence}
	if a.groups {
		if p.groups, err = g.memberships(a.lib, sealedWith); err != nil {
			return nil, err
		}
	}
	if proof.subkey != nil {
		p.key = *proof.subkey
	}
	if p.mutual = flags&flagMutual != 0 || m.options.At(optionMutual) == 1; p.mutual {
		p.sequence = randomSequence()
	}
	return p, nil
}

// openTicket also gives the key that the ticket is sealed with.
func (a *acceptor) openTicket(keys ring, m apReq) (g grant, with key, err error) {
	if err := a.weak.refuses(m.ticket.enctype); err != nil {
		return g, with, err
	}
	candidates, err := keys.find(m.realm, m.service, m.ticket)
	if err != nil {
		return g, with, err
	}
	var plain []byte
	for _, with = range candidates {
		if plain, err = m.ticket.openWith(a.lib, with, usageTicket, "ticket"); err == nil {
			break
		}
	}
	if err != nil {
		return g, with, err
	}
	if g, err = parseGrant(plain); err != nil {
		return g, with, err
	}
	return g, with, a.weak.unfit(g.session)
}

// check says what speaks against the ticket.
func (g *grant) check(from netip.Addr, now time.Time, skew time.Duration) error {
	switch {
	case g.flags.At(flagInvalid) == 1:
		return refused("the ticket is not valid yet")
	case g.start.After(now.Add(skew)):
		return refused("the ticket begins at %v", g.start)
	case g.end.Before(now.Add(-skew)):
		return refused("the ticket ended at %v", g.end)
	case len(g.addresses) > 0 && !slices.ContainsFunc(g.addresses, func(a pair) bool { return a.isAddress(from) }):
		return refused("the ticket is for clients at other addresses")
	case len(g.transited) > 0 && g.flags.At(flagTransitedApproved) == 0:
		return refused("the ticket came through other realms, and the KDC did not check which")
	case g.flags.At(flagAnonymous) == 1 || isAnonymous(g.realm, g.name):
		return refused("the ticket does not say whose it is")
	case !isPrincipal(g.realm, g.name):
		return refused("the client's name %q in realm %q is none", g.name, g.realm)
	}
	return unknownRestriction(g.restrictions)
}

// isAddress says whether the pair is that address: RFC 4120, 7.5.3.
func (a pair) isAddress(from netip.Addr) bool {
	addr, ok := netip.AddrFromSlice(a.value)
	known := a.kind == 2 && addr.Is4() || a.kind == 24 && addr.Is6()
	return ok && known && addr.Unmap() == from.Unmap()
}

// isPrincipal says whether a name can stand in a variable.
func isPrincipal(realm string, name []string) bool {
	for _, text := range append([]string{realm}, name...) {
		if text == "" || !utf8.ValidString(text) || strings.ContainsFunc(text, unicode.IsControl) {
			return false
		}
	}
	return len(name) > 0
}

// unknownRestriction says that a ticket may be restricted in a way that is not known here. Those who do not need
// to be understood are inside of AD-IF-RELEVANT: RFC 4120, 5.2.6.
func unknownRestriction(all []pair) error {
	const ifRelevant = 1
	for _, r := range all {
		if r.kind != ifRelevant {
			return refused("the ticket is restricted in a way that is not known here (authorization data of type %d)", r.kind)
		}
	}
	return nil
}

func (a *acceptor) openAuthenticator(m apReq, g grant, now time.Time) (proof authenticator, err error) {
	plain, err := m.authenticator.openWith(a.lib, g.session, usageAuthenticator, "authenticator")
	if err != nil {
		return proof, err
	}
	if proof, err = parseAuthenticator(plain); err != nil {
		return proof, err
	}
	off := now.Sub(proof.made())
	switch {
	case proof.realm != g.realm || !slices.Equal(proof.name, g.name):
		return proof, refused("the authenticator is another client's")
	case off > a.skew || off < -a.skew:
		return proof, refused("the client's clock is off by %v", -off.Round(time.Second))
	}
	if proof.subkey != nil {
		if err := a.weak.unfit(*proof.subkey); err != nil {
			return proof, err
		}
	}
	return proof, unknownRestriction(proof.restrictions)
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
	if a.sumType != kind || len(a.sum) < 24 || binary.LittleEndian.Uint32(a.sum) != bindings {
		return 0, refused("the authenticator was not made for this protocol")
	}
	flags := binary.LittleEndian.Uint32(a.sum[20:])
	if flags&flagDCEStyle != 0 {
		return 0, refused("the client wants a third leg, which HTTP has not")
	}
	return flags, nil
}

// randomSequence has the highest bits clear: some clients take it for a number with a sign.
func randomSequence() uint32 {
	var text [4]byte
	rand.Read(text[:]) // it never fails
	return binary.BigEndian.Uint32(text[:]) >> 2
}

// reply is the token that answers an offer whose client is let in; nil where there is nothing to say.
func (a *acceptor) reply(o offer, p *peer) (token []byte, err error) {
	if p.mutual {
		if token, err = a.answer(o, p); err != nil {
			return nil, err
		}
	}
	if o.bare {
		return token, nil
	}
	mic, err := p.replyMIC(a.lib, o)
	if err != nil {
		return nil, err
	}
	mech := o.mech
	if o.later {
		mech = "" // only the first reply names it
	}
	return resp(acceptCompleted, mech, token, mic)
}

// answer is the AP-REP as a token of the mechanism: RFC 4121, 4.1.
func (a *acceptor) answer(o offer, p *peer) ([]byte, error) {
	m, err := apRep(a.lib, p.session, p.proof, p.sequence)
	if err != nil {
		return nil, err
	}
	mech, _, err := unwrap(o.token)
	if err != nil {
		return nil, err
	}
	return wrap(mech, append([]byte{2, 0}, m...))
}

// request is the AP-REQ in the token of the mechanism: RFC 4121, 4.1.
func (o offer) request() (apReq, error) {
	mech, inner, err := unwrap(o.token)
	switch {
	case err != nil:
		return apReq{}, err
	case !mech.kerberos():
		return apReq{}, refused("the token is of %s", mech)
	case !bytes.HasPrefix(inner, []byte{1, 0}):
		return apReq{}, refused("the token inside is no AP-REQ")
	}
	return parseAPReq(inner[2:])
}
