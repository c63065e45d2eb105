package spnego

import (
	"crypto/subtle"
	"encoding/binary"
)

// micRole is who makes a MIC.
type micRole struct {
	flags byte
	usage uint32
}

var (
	initiatorRole = micRole{0, usageInitiatorSign}
	acceptorRole  = micRole{1, usageAcceptorSign}
)

// checkMIC says what is wrong with the MIC of the client's list of mechanisms (RFC 4178, 5). There need be none: a
// client that wants an AP-REP first cannot make one yet, and nobody gains by changing the list, since nothing but
// Kerberos counts. But one that is there must be right.
func (p *securityContext) checkMIC(provider cryptoProvider, o clientToken) error {
	switch {
	case o.mic == nil:
		return nil
	case o.mechList == nil:
		return rejectf("it is not known any more what the client offered on this connection")
	}
	want, err := p.micToken(provider, o.mechList, initiatorRole, p.authenticator.sequence)
	if err != nil {
		return err
	}
	if subtle.ConstantTimeCompare(want, o.mic) != 1 {
		return rejectf("the list of mechanisms was changed on the way")
	}
	return nil
}

// responseMIC is ours, for a client that sent one, or that needs one since it likes another mechanism better.
func (p *securityContext) responseMIC(provider cryptoProvider, o clientToken) ([]byte, error) {
	if o.mic == nil && (!o.continuation || o.mechList == nil || p.hasWeakKey()) {
		return nil, nil
	}
	return p.micToken(provider, o.mechList, acceptorRole, p.sequence)
}

func (p *securityContext) hasWeakKey() bool { return enctypes[p.micKey.enctype].weak != "" }

// micToken makes a MIC token: RFC 4121, 4.2.6.1. That of weak keys is another (RFC 4757), and not known here.
func (p *securityContext) micToken(provider cryptoProvider, text []byte, s micRole, sequence uint32) ([]byte, error) {
	if p.hasWeakKey() {
		return nil, rejectf("there is no MIC with %s here", enctypeName(p.micKey.enctype))
	}
	header := []byte{4, 4, s.flags, 0xff, 0xff, 0xff, 0xff, 0xff}
	header = binary.BigEndian.AppendUint64(header, uint64(sequence))
	sum, err := provider.checksum(p.micKey, s.usage, append(append([]byte{}, text...), header...))
	return append(header, sum...), err
}
