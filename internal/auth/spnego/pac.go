package spnego

import (
	"crypto/hmac"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/jcmturner/gokrb5/v8/pac"
)

// Buffers of a PAC: MS-PAC, 2.4.
const (
	pacLogon   = 1 // the user and the groups
	pacService = 6 // signed with the service's key
	pacKDC     = 7 // signed with the KDC's
	pacClient  = 10
)

// memberships are the SIDs of the client's groups, which the KDCs of Active Directory and Samba put into a ticket; those
// of others leave them out. A client can have anything put there: what counts is signed, and says that it is of this client.
func (g *grant) memberships(lib sealer, with key) ([]string, error) {
	text, err := g.pac()
	if text == nil || err != nil {
		return nil, err
	}
	buffers, err := openPAC(lib, with, text)
	if err != nil {
		return nil, err
	}
	var client pac.ClientInfo
	if err := client.Unmarshal(buffers[pacClient]); err != nil {
		return nil, refused("the PAC in the ticket does not say whose it is")
	}
	if client.Name != strings.Join(g.name, "/") || !client.ClientID.Time().Equal(g.login) {
		return nil, refused("the PAC in the ticket is of another login, by %q", client.Name)
	}
	if buffers[pacLogon] == nil {
		return nil, nil
	}
	var logon pac.KerbValidationInfo
	if err := logon.Unmarshal(buffers[pacLogon]); err != nil {
		return nil, refused("the groups in the ticket cannot be read: %v", err)
	}
	return logon.GetGroupMembershipSIDs(), nil
}

// pac is the first one in the ticket, or nil. What a ticket is restricted by is all AD-IF-RELEVANT: unknownRestriction.
func (g *grant) pac() ([]byte, error) {
	const winPAC = 128
	for _, r := range g.restrictions {
		d := newDER(r.value)
		inside := d.list()
		if !d.good() {
			return nil, refused("the authorization data in the ticket is damaged")
		}
		if i := slices.IndexFunc(inside, func(p pair) bool { return p.kind == winPAC }); i >= 0 {
			return inside[i].value, nil
		}
	}
	return nil, nil
}

// openPAC gives the buffers of a PAC that is signed with the key: MS-PAC, 2.8.
func openPAC(lib sealer, with key, text []byte) (map[uint32][]byte, error) {
	text = slices.Clone(text)
	buffers, ok := splitPAC(text)
	if !ok {
		return nil, refused("the PAC in the ticket is damaged")
	}
	signature := takeSignature(buffers[pacService])
	if signature == nil || takeSignature(buffers[pacKDC]) == nil {
		return nil, refused("the PAC in the ticket is not signed")
	}
	sum, err := lib.checksum(with, usagePAC, text)
	if err != nil {
		return nil, err
	}
	if !hmac.Equal(sum, signature) {
		return nil, refused("the PAC in the ticket is signed with another key, or was changed")
	}
	return buffers, nil
}

// splitPAC gives the buffers by their type: MS-PAC, 2.3. They are parts of text. Of two of one type the first counts.
func splitPAC(text []byte) (map[uint32][]byte, bool) {
	const head, entry = 8, 16
	if len(text) < head {
		return nil, false
	}
	n, all := binary.LittleEndian.Uint32(text), uint64(len(text))
	if uint64(n)*entry > all-head {
		return nil, false
	}
	buffers := map[uint32][]byte{}
	for e := range slices.Chunk(text[head:head+n*entry], entry) {
		kind, size, at := binary.LittleEndian.Uint32(e), uint64(binary.LittleEndian.Uint32(e[4:])), binary.LittleEndian.Uint64(e[8:])
		if at > all || size > all-at {
			return nil, false
		}
		if _, twice := buffers[kind]; !twice {
			buffers[kind] = text[at : at+size]
		}
	}
	return buffers, true
}

// takeSignature cuts the signature out of its buffer: PACs are signed with zeros in its place. It gives nil where there is none.
func takeSignature(buffer []byte) []byte {
	const head = 4
	if len(buffer) < head {
		return nil
	}
	// By the types of checksums: RFC 3961, RFC 3962, RFC 8009, and RFC 4757, whose number is negative.
	n := map[int32]int{12: 20, 15: 12, 16: 12, 19: 16, 20: 24, -138: 16}[int32(binary.LittleEndian.Uint32(buffer))]
	if n == 0 || len(buffer) < head+n {
		return nil
	}
	signature := slices.Clone(buffer[head : head+n])
	clear(buffer[head : head+n])
	return signature
}
