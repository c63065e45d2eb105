package lock

import (
	"errors"

	"github.com/cohortd/cohort/cachefsm/op"
)

// Kinds of write lease RPCs. The numbers are part of the wire format and must never be reused.
const (
	kindHold = 1 // to the leader: request a lease
	kindKeep = 2 // to the leader: extend leases
	kindFree = 3 // to the leader: give up a lease
	kindTell = 4 // from a new leader to every node: list your leases
)

// Status codes of a leaseReply.
const (
	granted   = 0
	blockedBy = 1 // locks block the claim; the reply lists them
	later     = 2 // the path is busy, or the leader is still recovering leases
	elsewhere = 3 // a quorum did not confirm this node as the leader
	outdated  = 4 // a node does not support lock RPCs
)

// noFence is returned instead of a fencing token for a lease that is no longer valid.
const noFence = 0

// maxReportedLocks is the maximum number of blocking locks in a reply.
const mostTold = 100

var errQuestion = errors.New("webdav: malformed lock RPC message")

func askHold(id uint64, c Claim) []byte {
	b := op.Bytes(op.Uvarint([]byte{kindHold}, id), c.Principal)
	b = op.Uvarint(b, uint64(len(c.Tokens)))
	for _, token := range c.Tokens {
		b = op.Bytes(b, token)
	}
	return appendTargets(b, c.Targets)
}

func askKeep(ids []uint64) []byte { return appendNumbers([]byte{kindKeep}, ids) }

func askFree(id uint64) []byte { return op.Uvarint([]byte{kindFree}, id) }

func askTell(term uint64) []byte { return op.Uvarint([]byte{kindTell}, term) }

func appendNumbers(b []byte, numbers []uint64) []byte {
	b = op.Uvarint(b, uint64(len(numbers)))
	for _, n := range numbers {
		b = op.Uvarint(b, n)
	}
	return b
}

func readNumbers(r *op.Reader) (numbers []uint64) {
	for n := r.Uvarint(); n > 0 && r.OK(); n-- {
		numbers = append(numbers, r.Uvarint())
	}
	return numbers
}

func appendTargets(b []byte, targets []Target) []byte {
	b = op.Uvarint(b, uint64(len(targets)))
	for _, t := range targets {
		flags := byte(t.Need) << 1
		if t.Deep {
			flags |= 1
		}
		b = append(op.Bytes(b, t.Path), flags)
	}
	return b
}

func readTargets(r *op.Reader) (targets []Target) {
	for n := r.Uvarint(); n > 0 && r.OK(); n-- {
		path, flags := string(r.Bytes()), r.Byte()
		targets = append(targets, Target{path, flags&1 != 0, Need(flags >> 1)})
	}
	return targets
}

func readClaim(r *op.Reader) (id uint64, c Claim) {
	id, c.Principal = r.Uvarint(), string(r.Bytes())
	for n := r.Uvarint(); n > 0 && r.OK(); n-- {
		c.Tokens = append(c.Tokens, string(r.Bytes()))
	}
	c.Targets = readTargets(r)
	return id, c
}

// leaseReply is the leader's reply to an acquire, renew or release RPC.
type answer struct {
	status  byte
	term    uint64
	changed uint64   // log index that the caller's lock table must reach to match the leader's
	fences  []uint64 // one fencing token per requested lease
	locks   []Lock
}

func (a answer) encode() []byte {
	b := op.Uvarint(op.Uvarint([]byte{a.status}, a.term), a.changed)
	b = appendNumbers(b, a.fences)
	a.locks = a.locks[:min(len(a.locks), mostTold)]
	b = op.Uvarint(b, uint64(len(a.locks)))
	for _, l := range a.locks { // these are shown to the client, so omit the tokens
		b = op.Bytes(op.Bytes(b, l.Path), l.Href)
	}
	return b
}

func parseAnswer(b []byte) (a answer, err error) {
	r := op.Read(b)
	a = answer{status: r.Byte(), term: r.Uvarint(), changed: r.Uvarint(), fences: readNumbers(&r)}
	for n := r.Uvarint(); n > 0 && r.OK(); n-- {
		a.locks = append(a.locks, Lock{Path: string(r.Bytes()), Href: string(r.Bytes())})
	}
	if !r.Done() || a.status == blockedBy && len(a.locks) == 0 {
		return a, errQuestion
	}
	return a, nil
}

// encodeLeases encodes the reply to a new leader's query.
func appendHeld(grants []*grant) []byte {
	b := op.Uvarint(nil, uint64(len(grants)))
	for _, g := range grants {
		b = appendTargets(op.Uvarint(b, g.id), g.targets)
	}
	return b
}

func readHeld(b []byte) (held map[uint64][]Target, err error) {
	r := op.Read(b)
	held = map[uint64][]Target{}
	for n := r.Uvarint(); n > 0 && r.OK(); n-- {
		id := r.Uvarint()
		held[id] = readTargets(&r)
	}
	if !r.Done() {
		return nil, errQuestion
	}
	return held, nil
}
