package cachefsm

import (
	"fmt"
	"testing"

	"github.com/cohortd/cohort/cachefsm/internal/probe"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestJSONFormatsMatchGolden(t *testing.T) {
	testenv.GoldenJSON(t, "acks", testenv.JSONSample[ackMessage]())
	testenv.GoldenJSON(t, "name-conflict", testenv.JSONSample[nameConflict]())
	testenv.GoldenJSON(t, "unresolved-rollback", testenv.JSONSample[Rollback]())
}

func TestForwardReplyMatchesGolden(t *testing.T) {
	var samples []forwardReply
	for _, status := range []byte{statusOK, statusNotLeader, statusUnknown} {
		r := testenv.Sample[forwardReply]()
		r.status = status
		samples = append(samples, r)
	}

	encode := func(r forwardReply) []byte { return r.encode(op.MaxChunk) }
	decode := func(b []byte) (forwardReply, error) { return parseForwardReply(b, 1) }
	testenv.GoldenBinary(t, "forward-reply", encode, decode, samples...)
}

func TestChunkAndQueriesMatchGolden(t *testing.T) {
	testenv.GoldenText(t, "messages",
		fmt.Sprintf("chunk %x", op.AppendBytes(op.AppendChunkHeader(nil, "client", 300, 295, 1), "op")),
		fmt.Sprintf("queries %x", [][]byte{probe.CallbackRequest, probe.DiskQuery, probe.ExitQuery, promotionQuery}),
		"member digest "+MemberDigest([]string{"a", "b"}),
	)
}

func TestTermReplyMatchesGolden(t *testing.T) {
	// HandleTerm needs a running group. Other tests check that parseTermReply accepts its replies.
	encode := func(r termReply) []byte {
		b := op.AppendUvarint([]byte{op.Version}, r.term)
		b = op.AppendUvarint(b, r.applied)
		b = op.AppendUvarint(b, r.last)
		return op.AppendBytes(b, r.owner)
	}
	testenv.GoldenBinary(t, "term-reply", encode, parseTermReply, testenv.Sample[termReply]())
}
