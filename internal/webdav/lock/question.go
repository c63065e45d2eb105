package lock

import (
	"errors"

	"github.com/cohortd/cohort/cachefsm/op"
)

// What nodes ask each other about holds. Numbers are on the wire: never reused.
const (
	kindHold = 1 // of the leader: may I have this?
	kindKeep = 2 // and may I have it for longer?
	kindFree = 3 // others may have it now
	kindTell = 4 // of everybody, by a new leader: what do you hold?
)

// Statuses of an answer.
const (
	granted   = 0
	blockedBy = 1 // by locks, which follow
	later     = 2 // others hold it, or a new leader does not know yet who holds what
	elsewhere = 3 // this node does not lead, as far as a majority knows
	outdated  = 4 // some node runs an earlier version
)

// noFence says that something is not held any more.
const noFence = 0

// mostTold is how many locks in the way are told.
const mostTold = 100

var errQuestion = errors.New("webdav: a question or an answer cannot be read")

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

// answer is what a leader says.
type answer struct {
	status  byte
	term    uint64
	changed uint64   // what the asking node's table must have, to be as far as the leader's
	fences  []uint64 // for each that was asked for
	locks   []Lock
}

func (a answer) encode() []byte {
	b := op.Uvarint(op.Uvarint([]byte{a.status}, a.term), a.changed)
	b = appendNumbers(b, a.fences)
	a.locks = a.locks[:min(len(a.locks), mostTold)]
	b = op.Uvarint(b, uint64(len(a.locks)))
	for _, l := range a.locks { // for the client to know: no token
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

// appendHeld is the answer to a new leader.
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
