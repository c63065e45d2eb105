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
func (p *securityContext) checkMIC(provider cryptoProvider, o clientToken) error {
	switch {
	case o.mic == nil:
		return nil
	case o.mechList == nil:
		return rejectf("cannot verify mechListMIC: no mechanism list is cached for this connection")
	}
	want, err := p.micToken(provider, o.mechList, initiatorRole, p.authenticator.sequence)
	if err != nil {
		return err
	}
	if subtle.ConstantTimeCompare(want, o.mic) != 1 {
		return rejectf("invalid mechListMIC: mechanism list was modified in transit")
	}
	return nil
}

// responseMIC returns the acceptor's mechListMIC if the client sent one, or needs one because it preferred another
// mechanism. Otherwise it returns nil.
func (p *securityContext) responseMIC(provider cryptoProvider, o clientToken) ([]byte, error) {
	if o.mic == nil && (!o.continuation || o.mechList == nil || p.hasWeakKey()) {
		return nil, nil
	}
	return p.micToken(provider, o.mechList, acceptorRole, p.sequence)
}

func (p *securityContext) hasWeakKey() bool { return enctypes[p.micKey.enctype].weak != "" }

// micToken computes a MIC token (RFC 4121, section 4.2.6.1). Weak encryption types use a different format (RFC 4757),
// which is not supported.
func (p *securityContext) micToken(provider cryptoProvider, text []byte, s micRole, sequence uint32) ([]byte, error) {
	if p.hasWeakKey() {
		return nil, rejectf("mechListMIC is not supported with %s", enctypeName(p.micKey.enctype))
	}
	header := []byte{4, 4, s.flags, 0xff, 0xff, 0xff, 0xff, 0xff}
	header = binary.BigEndian.AppendUint64(header, uint64(sequence))
	sum, err := provider.checksum(p.micKey, s.usage, append(append([]byte{}, text...), header...))
	return append(header, sum...), err
}
