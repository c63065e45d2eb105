package cachefsm

import (
	"errors"
	"fmt"

	"github.com/cohortd/cohort/cachefsm/op"
)

// ErrNoLeader is returned when the group has no known leader and cannot commit anything. A later retry may succeed.
var ErrNoLeader = errors.New("cachefsm: no leader")

// ErrOutcomeUnknown is returned when an op was sent but no result came back. The op may or may not have been applied.
var ErrOutcomeUnknown = errors.New("cachefsm: outcome unknown")

// ErrClosed is returned when the group has shut down or has not started.
var ErrClosed = errors.New("cachefsm: group is not running")

// Status codes in the reply to a forwarded chunk. They are sent between nodes, so a number is never reused.
const (
	statusOK        = 0 // followed by the results
	statusNotLeader = 1 // followed by the leader's ID, if known; nothing was applied
	statusUnknown   = 2 // leadership was lost during the request; resend the same chunk
	statusMalformed = 3 // the receiver cannot decode the chunk
)

// forwardReply is the reply to a chunk of ops that a node forwarded to the leader.
type forwardReply struct {
	status  byte
	leader  string
	results []op.Result
}

func (r forwardReply) encode(limit int) []byte {
	switch r.status {
	case statusOK:
		b, _ := op.AppendResults([]byte{statusOK}, r.results, limit)
		return b
	case statusNotLeader:
		return op.AppendBytes([]byte{statusNotLeader}, r.leader)
	}
	return []byte{r.status}
}

// parseForwardReply decodes the reply to a chunk of count ops. The reply may hold fewer than count results, because its
// size is limited.
func parseForwardReply(b []byte, count int) (reply forwardReply, err error) {
	if len(b) == 0 {
		return reply, errors.New("empty reply")
	}

	reply.status = b[0]
	switch reply.status {
	case statusOK:
		var ok bool
		reply.results, ok = op.ParseResults(make([]op.Result, 0, min(count, len(b))), b[1:], count)
		if !ok || (len(reply.results) == 0 && count > 0) {
			return reply, errors.New("malformed reply")
		}
	case statusNotLeader:
		r := op.NewReader(b[1:])
		reply.leader = string(r.Bytes())
		if !r.Done() {
			return reply, errors.New("malformed reply")
		}
	case statusUnknown:
	default:
		return reply, fmt.Errorf("forwarded ops rejected with status %d", reply.status)
	}
	return reply, nil
}
