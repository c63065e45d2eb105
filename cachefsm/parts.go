package cachefsm

import (
	"time"

	"github.com/hashicorp/raft"
)

// A large batch is sent as consecutive requests, its parts, so that a slow follower makes progress within the RPC timeout. Each
// part costs a round trip and a sync, so a distant follower keeps up only with large parts. Their size therefore follows the
// time that the follower has taken for the earlier ones.
const (
	minPartBytes = smallBatchBytes
	maxPartBytes = 8 << 20 // bounds the memory and the duration of the follower's write

	// partsPerTimeout is the number of parts that should fit into the RPC timeout. It is the margin for a link that slows down.
	partsPerTimeout = 4
)

// nextPartLimit returns the size limit of the next part, after one of the given bytes has taken the time took. A part should
// take the time target.
func nextPartLimit(limit, bytes int, took, target time.Duration) int {
	fits := int(min(float64(bytes)*float64(target)/float64(max(took, 1)), maxPartBytes))
	if took > target {
		return max(fits, minPartBytes)
	}
	return max(limit, min(fits, 2*bytes)) // a small part is no evidence against the limit, because it mostly waits
}

// partLimit returns the size limit of the next part for a follower.
func (t *raftTransport) partLimit(id raft.ServerID) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return max(t.partLimits[id], minPartBytes)
}

func (t *raftTransport) setPartLimit(id raft.ServerID, limit int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.partLimits[id] = limit
}

// sendInParts sends a batch to the follower id in parts. send must store each response in resp. A part that starts after deadline
// is the last. On success args.Entries has only the entries that were sent, and raft continues after them.
func (t *raftTransport) sendInParts(
	id raft.ServerID, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, deadline time.Time,
	send func(*raft.AppendEntriesRequest) error,
) error {
	part := *args
	for sent := 0; ; {
		start := time.Now()
		limit := t.partLimit(id)
		isLast := !start.Before(deadline)

		allowed := limit
		if isLast { // a client without a turn may keep no more than this in the leader's memory
			allowed = minPartBytes
		}

		var bytes int
		part.Entries, bytes = firstPart(args.Entries[sent:], allowed)
		sent += len(part.Entries)
		if isLast {
			releasePayloads(args.Entries[sent:])
			args.Entries = args.Entries[:sent]
		}

		if err := send(&part); err != nil {
			t.setPartLimit(id, minPartBytes)
			return err
		}
		if !resp.Success {
			return nil
		}

		t.setPartLimit(id, nextPartLimit(limit, bytes, time.Since(start), t.rpcTimeout/partsPerTimeout))
		if sent == len(args.Entries) {
			return nil
		}

		releasePayloads(part.Entries)
		part.PrevLogEntry = args.Entries[sent-1].Index
		part.PrevLogTerm = args.Entries[sent-1].Term
	}
}

// firstPart returns the leading entries that fit into limit bytes, and their size. It returns at least one if there are any.
func firstPart(entries []*raft.Log, limit int) (part []*raft.Log, bytes int) {
	for i, l := range entries {
		if i > 0 && bytes+len(l.Data) > limit {
			return entries[:i], bytes
		}
		bytes += len(l.Data)
	}
	return entries, bytes
}
