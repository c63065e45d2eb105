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
	pacLogonInfo      = 1 // the user and the groups
	pacServerChecksum = 6 // signed with the service's key
	pacKDCChecksum    = 7 // signed with the KDC's
	pacClientInfo     = 10
)

// groupSIDs are the SIDs of the client's groups, which the KDCs of Active Directory and Samba put into a ticket; those
// of others leave them out. A client can have anything put there: what counts is signed, and says that it is of this client.
func (g *encTicketPart) groupSIDs(provider cryptoProvider, serviceKey encryptionKey) ([]string, error) {
	text, err := g.findPAC()
	if text == nil || err != nil {
		return nil, err
	}
	buffers, err := verifyPAC(provider, serviceKey, text)
	if err != nil {
		return nil, err
	}
	var client pac.ClientInfo
	if err := client.Unmarshal(buffers[pacClientInfo]); err != nil {
		return nil, rejectf("the PAC in the ticket does not say whose it is")
	}
	if client.Name != strings.Join(g.name, "/") || !client.ClientID.Time().Equal(g.authTime) {
		return nil, rejectf("the PAC in the ticket is of another login, by %q", client.Name)
	}
	if buffers[pacLogonInfo] == nil {
		return nil, nil
	}
	var logon pac.KerbValidationInfo
	if err := logon.Unmarshal(buffers[pacLogonInfo]); err != nil {
		return nil, rejectf("the groups in the ticket cannot be read: %v", err)
	}
	return logon.GetGroupMembershipSIDs(), nil
}

// findPAC is the first one in the ticket, or nil. What a ticket is restricted by is all AD-IF-RELEVANT: checkAuthorizationData.
func (g *encTicketPart) findPAC() ([]byte, error) {
	const winPAC = 128
	for _, r := range g.authzData {
		d := newDERReader(r.value)
		inside := d.typedValues()
		if !d.ok() {
			return nil, rejectf("the authorization data in the ticket is damaged")
		}
		if i := slices.IndexFunc(inside, func(p typedValue) bool { return p.kind == winPAC }); i >= 0 {
			return inside[i].value, nil
		}
	}
	return nil, nil
}

// verifyPAC gives the buffers of a PAC that is signed with the key: MS-PAC, 2.8.
func verifyPAC(provider cryptoProvider, serviceKey encryptionKey, text []byte) (map[uint32][]byte, error) {
	text = slices.Clone(text)
	buffers, ok := splitPAC(text)
	if !ok {
		return nil, rejectf("the PAC in the ticket is damaged")
	}
	signature := extractSignature(buffers[pacServerChecksum])
	if signature == nil || extractSignature(buffers[pacKDCChecksum]) == nil {
		return nil, rejectf("the PAC in the ticket is not signed")
	}
	sum, err := provider.checksum(serviceKey, usagePAC, text)
	if err != nil {
		return nil, err
	}
	if !hmac.Equal(sum, signature) {
		return nil, rejectf("the PAC in the ticket is signed with another key, or was changed")
	}
	return buffers, nil
}

// splitPAC gives the buffers by their type: MS-PAC, 2.3. They are parts of text. Of two of one type the first counts.
func splitPAC(text []byte) (map[uint32][]byte, bool) {
	const header, entry = 8, 16
	if len(text) < header {
		return nil, false
	}
	n, all := binary.LittleEndian.Uint32(text), uint64(len(text))
	if uint64(n)*entry > all-header {
		return nil, false
	}
	buffers := map[uint32][]byte{}
	for e := range slices.Chunk(text[header:header+n*entry], entry) {
		kind, size, at := binary.LittleEndian.Uint32(e), uint64(binary.LittleEndian.Uint32(e[4:])), binary.LittleEndian.Uint64(e[8:])
		if at > all || size > all-at {
			return nil, false
		}
		if _, duplicate := buffers[kind]; !duplicate {
			buffers[kind] = text[at : at+size]
		}
	}
	return buffers, true
}

// extractSignature cuts the signature out of its buffer: PACs are signed with zeros in its place. It gives nil where there is none.
func extractSignature(buffer []byte) []byte {
	const header = 4
	if len(buffer) < header {
		return nil
	}
	// By the types of checksums: RFC 3961, RFC 3962, RFC 8009, and RFC 4757, whose number is negative.
	n := map[int32]int{12: 20, 15: 12, 16: 12, 19: 16, 20: 24, -138: 16}[int32(binary.LittleEndian.Uint32(buffer))]
	if n == 0 || len(buffer) < header+n {
		return nil
	}
	signature := slices.Clone(buffer[header : header+n])
	clear(buffer[header : header+n])
	return signature
}
