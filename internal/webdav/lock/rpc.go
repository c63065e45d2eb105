package lock

import (
	"errors"

	"github.com/cohortd/cohort/cachefsm/op"
)

// Kinds of write lease RPCs. The numbers are part of the wire format and must never be reused.
const (
	kindAcquire = 1 // to the leader: request a lease
	kindRenew   = 2 // to the leader: extend leases
	kindRelease = 3 // to the leader: give up a lease
	kindQuery   = 4 // from a new leader to every node: list your leases
)

// Status codes of a leaseReply.
const (
	statusOK        = 0
	statusBlocked   = 1 // locks block the claim; the reply lists them
	statusRetry     = 2 // the path is busy, or the leader is still recovering leases
	statusNotLeader = 3 // a quorum did not confirm this node as the leader
)

// noFence is returned instead of a fencing token for a lease that is no longer valid.
const noFence = 0

// maxReportedLocks is the maximum number of blocking locks in a reply.
const maxReportedLocks = 100

var errMalformed = errors.New("webdav: malformed lock RPC message")

func encodeAcquire(id uint64, c Claim) []byte {
	b := []byte{kindAcquire}
	b = op.AppendUvarint(b, id)
	b = op.AppendBytes(b, c.Principal)
	b = op.AppendUvarint(b, uint64(len(c.Tokens)))
	for _, token := range c.Tokens {
		b = op.AppendBytes(b, token)
	}
	return appendTargets(b, c.Targets)
}

func encodeRenew(ids []uint64) []byte { return appendUvarints([]byte{kindRenew}, ids) }

func encodeRelease(id uint64) []byte { return op.AppendUvarint([]byte{kindRelease}, id) }

func encodeQuery(term uint64) []byte { return op.AppendUvarint([]byte{kindQuery}, term) }

func appendUvarints(b []byte, numbers []uint64) []byte {
	b = op.AppendUvarint(b, uint64(len(numbers)))
	for _, n := range numbers {
		b = op.AppendUvarint(b, n)
	}
	return b
}

func readUvarints(r *op.Reader) (numbers []uint64) {
	for n := r.Uvarint(); n > 0 && r.OK(); n-- {
		numbers = append(numbers, r.Uvarint())
	}
	return numbers
}

func appendTargets(b []byte, targets []Target) []byte {
	b = op.AppendUvarint(b, uint64(len(targets)))
	for _, t := range targets {
		flags := byte(t.Access) << 1
		if t.Deep {
			flags |= 1
		}
		b = op.AppendBytes(b, t.Path)
		b = append(b, flags)
	}
	return b
}

func readTargets(r *op.Reader) (targets []Target) {
	for n := r.Uvarint(); n > 0 && r.OK(); n-- {
		path := string(r.Bytes())
		flags := r.Byte()
		targets = append(targets, Target{path, flags&1 != 0, Access(flags >> 1)})
	}
	return targets
}

func readClaim(r *op.Reader) (id uint64, c Claim) {
	id = r.Uvarint()
	c.Principal = string(r.Bytes())
	for n := r.Uvarint(); n > 0 && r.OK(); n-- {
		c.Tokens = append(c.Tokens, string(r.Bytes()))
	}
	c.Targets = readTargets(r)
	return id, c
}

// leaseReply is the leader's reply to an acquire, renew or release RPC.
type leaseReply struct {
	status  byte
	term    uint64
	changed uint64   // log index that the caller's lock table must reach to match the leader's
	fences  []uint64 // one fencing token per requested lease
	locks   []Lock
}

func (r leaseReply) encode() []byte {
	b := []byte{r.status}
	b = op.AppendUvarint(b, r.term)
	b = op.AppendUvarint(b, r.changed)
	b = appendUvarints(b, r.fences)
	r.locks = r.locks[:min(len(r.locks), maxReportedLocks)]
	b = op.AppendUvarint(b, uint64(len(r.locks)))
	for _, l := range r.locks { // these are shown to the client, so omit the tokens
		b = op.AppendBytes(b, l.Path)
		b = op.AppendBytes(b, l.Href)
	}
	return b
}

func decodeReply(b []byte) (reply leaseReply, err error) {
	r := op.NewReader(b)
	reply = leaseReply{status: r.Byte(), term: r.Uvarint(), changed: r.Uvarint(), fences: readUvarints(&r)}
	for n := r.Uvarint(); n > 0 && r.OK(); n-- {
		reply.locks = append(reply.locks, Lock{Path: string(r.Bytes()), Href: string(r.Bytes())})
	}
	if !r.Done() || (reply.status == statusBlocked && len(reply.locks) == 0) {
		return reply, errMalformed
	}
	return reply, nil
}

// encodeLeases encodes the reply to a new leader's query.
func encodeLeases(leases []*writeLease) []byte {
	b := op.AppendUvarint(nil, uint64(len(leases)))
	for _, lease := range leases {
		b = op.AppendUvarint(b, lease.id)
		b = appendTargets(b, lease.targets)
	}
	return b
}

func decodeLeases(b []byte) (held map[uint64][]Target, err error) {
	r := op.NewReader(b)
	held = map[uint64][]Target{}
	for n := r.Uvarint(); n > 0 && r.OK(); n-- {
		id := r.Uvarint()
		held[id] = readTargets(&r)
	}
	if !r.Done() {
		return nil, errMalformed
	}
	return held, nil
}
