package spnego

import (
	"crypto/hmac"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/jcmturner/gokrb5/v8/pac"
)

// Buffer types in a Privilege Attribute Certificate, or PAC (MS-PAC, section 2.4).
const (
	pacLogonInfo      = 1 // the user and their groups
	pacServerChecksum = 6 // signature made with the service key
	pacKDCChecksum    = 7 // signature made with the KDC key
	pacClientInfo     = 10
)

// groupSIDs returns the SIDs of the client's groups from the ticket's PAC. Active Directory and Samba include them;
// other KDCs do not. A client can have arbitrary authorization data added to its ticket, so the PAC must have a valid
// signature and name this client.
func (e *encTicketPart) groupSIDs(provider cryptoProvider, serviceKey encryptionKey) ([]string, error) {
	text, err := e.findPAC()
	if text == nil || err != nil {
		return nil, err
	}

	buffers, err := verifyPAC(provider, serviceKey, text)
	if err != nil {
		return nil, err
	}

	var client pac.ClientInfo
	if err := client.Unmarshal(buffers[pacClientInfo]); err != nil {
		return nil, rejectf("ticket PAC has no valid client information")
	}

	if client.Name != strings.Join(e.name, "/") || !client.ClientID.Time().Equal(e.authTime) {
		return nil, rejectf("ticket PAC belongs to a different login (client %q)", client.Name)
	}
	if buffers[pacLogonInfo] == nil {
		return nil, nil
	}

	var logon pac.KerbValidationInfo
	if err := logon.Unmarshal(buffers[pacLogonInfo]); err != nil {
		return nil, rejectf("cannot parse groups in ticket PAC: %v", err)
	}
	return logon.GetGroupMembershipSIDs(), nil
}

// findPAC returns the first PAC in the ticket, or nil. checkAuthorizationData has already ensured that all top-level
// elements are AD-IF-RELEVANT.
func (e *encTicketPart) findPAC() ([]byte, error) {
	const winPAC = 128
	for _, r := range e.authzData {
		d := newDERReader(r.value)
		inside := d.typedValues()
		if !d.ok() {
			return nil, rejectf("ticket has malformed authorization data")
		}
		if i := slices.IndexFunc(inside, func(p typedValue) bool { return p.kind == winPAC }); i >= 0 {
			return inside[i].value, nil
		}
	}
	return nil, nil
}

// verifyPAC checks the server signature of a PAC (MS-PAC, section 2.8) and returns its buffers by type.
func verifyPAC(provider cryptoProvider, serviceKey encryptionKey, text []byte) (map[uint32][]byte, error) {
	text = slices.Clone(text)
	buffers, ok := splitPAC(text)
	if !ok {
		return nil, rejectf("ticket PAC is malformed")
	}

	signature := extractSignature(buffers[pacServerChecksum])
	if signature == nil || extractSignature(buffers[pacKDCChecksum]) == nil {
		return nil, rejectf("ticket PAC is not signed")
	}

	sum, err := provider.checksum(serviceKey, usagePAC, text)
	if err != nil {
		return nil, err
	}

	if !hmac.Equal(sum, signature) {
		return nil, rejectf("ticket PAC has an invalid signature: wrong key or modified data")
	}
	return buffers, nil
}

// splitPAC returns the buffers of a PAC by type (MS-PAC, section 2.3). They alias text. If a type occurs twice, the
// first buffer wins.
func splitPAC(text []byte) (map[uint32][]byte, bool) {
	const header, entry = 8, 16
	if len(text) < header {
		return nil, false
	}

	n := binary.LittleEndian.Uint32(text)
	all := uint64(len(text))
	if uint64(n)*entry > all-header {
		return nil, false
	}

	buffers := map[uint32][]byte{}
	for e := range slices.Chunk(text[header:header+n*entry], entry) {
		kind := binary.LittleEndian.Uint32(e)
		size := uint64(binary.LittleEndian.Uint32(e[4:]))
		at := binary.LittleEndian.Uint64(e[8:])
		if at > all || size > all-at {
			return nil, false
		}
		if _, duplicate := buffers[kind]; !duplicate {
			buffers[kind] = text[at : at+size]
		}
	}
	return buffers, true
}

// extractSignature returns the signature in a PAC buffer, or nil if there is none. It zeroes the signature in place,
// because a PAC is signed with these fields set to zero.
func extractSignature(buffer []byte) []byte {
	const header = 4
	if len(buffer) < header {
		return nil
	}
	// Signature length by checksum type, from RFC 3961, RFC 3962, RFC 8009 and RFC 4757 (the negative type).
	n := map[int32]int{12: 20, 15: 12, 16: 12, 19: 16, 20: 24, -138: 16}[int32(binary.LittleEndian.Uint32(buffer))]
	if n == 0 || len(buffer) < header+n {
		return nil
	}
	signature := slices.Clone(buffer[header : header+n])
	clear(buffer[header : header+n])
	return signature
}
