package spnego

import (
	"crypto/subtle"
	"encoding/binary"
)

// signer is who makes a MIC.
type signer struct {
	flags byte
	usage uint32
}

var (
	initiatorSigns = signer{0, usageInitiatorSign}
	acceptorSigns  = signer{1, usageAcceptorSign}
)

// checkMIC says what is wrong with the MIC of the client's list of mechanisms (RFC 4178, 5). There need be none: a
// client that wants an AP-REP first cannot make one yet, and nobody gains by changing the list, since nothing but
// Kerberos counts. But one that is there must be right.
func (p *peer) checkMIC(lib sealer, o offer) error {
	switch {
	case o.mic == nil:
		return nil
	case o.list == nil:
		return refused("it is not known any more what the client offered on this connection")
	}
	want, err := p.mic(lib, o.list, initiatorSigns, p.proof.sequence)
	if err != nil {
		return err
	}
	if subtle.ConstantTimeCompare(want, o.mic) != 1 {
		return refused("the list of mechanisms was changed on the way")
	}
	return nil
}

// replyMIC is ours, for a client that sent one, or that needs one since it likes another mechanism better.
func (p *peer) replyMIC(lib sealer, o offer) ([]byte, error) {
	if o.mic == nil && (!o.later || o.list == nil || p.weak()) {
		return nil, nil
	}
	return p.mic(lib, o.list, acceptorSigns, p.sequence)
}

func (p *peer) weak() bool { return enctypes[p.key.enctype].weak != "" }

// mic makes a MIC token: RFC 4121, 4.2.6.1. That of weak keys is another (RFC 4757), and not known here.
func (p *peer) mic(lib sealer, text []byte, s signer, sequence uint32) ([]byte, error) {
	if p.weak() {
		return nil, refused("there is no MIC with %s here", enctypeName(p.key.enctype))
	}
	head := []byte{4, 4, s.flags, 0xff, 0xff, 0xff, 0xff, 0xff}
	head = binary.BigEndian.AppendUint64(head, uint64(sequence))
	sum, err := lib.checksum(p.key, s.usage, append(append([]byte{}, text...), head...))
	return append(head, sum...), err
}
