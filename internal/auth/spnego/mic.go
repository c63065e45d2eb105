package spnego

import (
	"crypto/subtle"
	"encoding/binary"
)

// micRole holds the token flags and key usage for a MIC from the initiator or from the acceptor.
type micRole struct {
	flags byte
	usage uint32
}

var (
	initiatorRole = micRole{0, usageInitiatorSign}
	acceptorRole  = micRole{1, usageAcceptorSign}
)

// checkMIC verifies the client's mechListMIC (RFC 4178, section 5), if there is one. The MIC is optional: a client that
// is waiting for an AP-REP cannot compute it yet, and a downgrade is impossible because only Kerberos is accepted.
func (c *securityContext) checkMIC(provider cryptoProvider, token clientToken) error {
	switch {
	case token.mic == nil:
		return nil
	case token.mechList == nil:
		return rejectf("cannot verify mechListMIC: no mechanism list is cached for this connection")
	}

	want, err := c.micToken(provider, token.mechList, initiatorRole, c.authenticator.sequence)
	if err != nil {
		return err
	}

	if subtle.ConstantTimeCompare(want, token.mic) != 1 {
		return rejectf("invalid mechListMIC: mechanism list was modified in transit")
	}
	return nil
}

// responseMIC returns the acceptor's mechListMIC if the client sent one, or needs one because it preferred another
// mechanism. Otherwise it returns nil.
func (c *securityContext) responseMIC(provider cryptoProvider, token clientToken) ([]byte, error) {
	if token.mic == nil && (!token.continuation || token.mechList == nil || c.hasWeakKey()) {
		return nil, nil
	}
	return c.micToken(provider, token.mechList, acceptorRole, c.sequence)
}

func (c *securityContext) hasWeakKey() bool { return enctypes[c.micKey.enctype].weak != "" }

// micToken computes a MIC token (RFC 4121, section 4.2.6.1). Weak encryption types use a different format (RFC 4757),
// which is not supported.
func (c *securityContext) micToken(provider cryptoProvider, text []byte, s micRole, sequence uint32) ([]byte, error) {
	if c.hasWeakKey() {
		return nil, rejectf("mechListMIC is not supported with %s", enctypeName(c.micKey.enctype))
	}
	header := []byte{4, 4, s.flags, 0xff, 0xff, 0xff, 0xff, 0xff}
	header = binary.BigEndian.AppendUint64(header, uint64(sequence))
	sum, err := provider.checksum(c.micKey, s.usage, append(append([]byte{}, text...), header...))
	return append(header, sum...), err
}
