package limiter

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"strings"

	"github.com/cohortd/cohort/cachefsm/ratelimit"
	"github.com/cohortd/cohort/internal/sys/nat64"
	"github.com/cohortd/cohort/router"
	"github.com/cohortd/cohort/router/hostheader"
)

// addressVariable is the client address in a key= template.
const addressVariable = "${REMOTE_ADDR}"

// Key namespaces. They are part of the hash, so a header value can never use up the budget of an address. Changing
// them, or anything else in identity.hash, resets all counts and orphans all overrides.
const (
	addressNamespace  = 'a'
	peerNamespace     = 'p' // a client without an IP address, such as one on a Unix socket
	variableNamespace = 'v'
	hashedNamespace   = 'h' // the text is the hash, which an operator has given as an ID
)

// identity is a key before it is hashed. It is never stored or replicated.
type identity struct {
	namespace byte
	prefix    netip.Prefix // in addressNamespace
	text      string       // in the other namespaces
}

// parseAddress parses a client address. The result is invalid if text is not an IP address.
func parseAddress(text string) netip.Addr {
	addr, _ := netip.ParseAddr(text)
	return addr.Unmap().WithZone("")
}

// parsePrefix parses an IP address or a CIDR prefix.
func parsePrefix(text string) (netip.Prefix, bool) {
	if addr := parseAddress(text); addr.IsValid() {
		return netip.PrefixFrom(addr, addr.BitLen()), true
	}
	p, err := netip.ParsePrefix(text)
	if p.Addr().Is4In6() && p.Bits() >= 96 {
		p = netip.PrefixFrom(p.Addr().Unmap(), p.Bits()-96)
	}
	return p.Masked(), err == nil
}

// addressIdentity returns the identity of a client: its IPv4 address or its IPv6 prefix. If addr is invalid, it uses
// text.
func (d *Definition) addressIdentity(addr netip.Addr, text string) identity {
	if !addr.IsValid() {
		return identity{namespace: peerNamespace, text: text}
	}

	addr = nat64.Unmap(addr)
	bits := 32
	if addr.Is6() {
		bits = d.IPv6Prefix
	}
	return identity{namespace: addressNamespace, prefix: netip.PrefixFrom(addr, bits).Masked()}
}

// variableIdentity returns the identity of a key that was given to the admin API. A Host or Authorization value may be
// spelled in any way that a request could spell it.
func (d *Definition) variableIdentity(text string) identity {
	switch d.Key {
	case "${HTTP_HOST}", "${SERVER_NAME}":
		text = hostheader.Canonical(text)
	case "${HTTP_AUTHORIZATION}":
		text = router.AuthorizationIdentifier(text)
	}
	return identity{namespace: variableNamespace, text: text}
}

// TokenKeyNotices returns a notice for each limit whose key contains the Authorization header. Call it if the
// configuration verifies JSON Web Tokens.
func (p *Policy) TokenKeyNotices() (notices []string) {
	for _, lim := range p.limits {
		if strings.Contains(lim.Key, "${HTTP_AUTHORIZATION}") {
			notices = append(notices, lim.Where+": limit: with ${HTTP_AUTHORIZATION} in the key, each JWT has its own quota, "+
				"and an ECDSA signature has a second valid form; use a claim, such as key=${jwt[sub]}")
		}
	}
	return notices
}

func (d *Definition) exempts(addr netip.Addr) bool {
	for _, p := range d.Exempt {
		if p.Contains(addr) || p.Contains(nat64.Unmap(addr)) {
			return true
		}
	}
	return false
}

// hash returns the fixed-size key under which the identity is counted.
func (id *identity) hash(salt *ratelimit.Salt) ratelimit.Key {
	if id.namespace == hashedNamespace {
		return ratelimit.Key([]byte(id.text))
	}

	var buf [192]byte
	b := append(buf[:0], salt[:]...)
	b = append(b, id.namespace)
	if id.namespace == addressNamespace {
		addr := id.prefix.Addr().As16()
		b = append(b, addr[:]...)
		b = append(b, byte(id.prefix.Bits()))
	} else {
		b = append(b, id.text...)
	}

	sum := sha256.Sum256(b)
	return ratelimit.Key(sum[:len(ratelimit.Key{})])
}

// address formats an identity that is not in variableNamespace.
func (id *identity) address() string {
	switch {
	case id.namespace != addressNamespace:
		return id.text
	case id.prefix.IsSingleIP():
		return id.prefix.Addr().String()
	}
	return id.prefix.String()
}

// label is the part of an identity that may be shown to operators. It has a fixed size and no reference to the request.
type label struct {
	prefix netip.Prefix
	start  [4]byte // the first bytes of a variable key, but at most a quarter of it
	length uint8   // of start
}

func (id *identity) label() label {
	l := label{prefix: id.prefix}
	if id.namespace != hashedNamespace {
		l.length = uint8(copy(l.start[:], id.text[:len(id.text)/4]))
	}
	return l
}

// format returns an address, or a masked key with enough of its hash to tell similar keys apart.
func (l label) format(key ratelimit.Key) string {
	if l.prefix.IsValid() {
		return (&identity{namespace: addressNamespace, prefix: l.prefix}).address()
	}
	printable := strings.Map(func(c rune) rune {
		if c <= ' ' || c > '~' {
			return '?'
		}
		return c
	}, string(l.start[:l.length]))
	return fmt.Sprintf("%s…#%x", printable, key[:3])
}
