package cachefsm

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

const (
	dedupWindow         = 8192      // maximum number of results cached per client
	sessionIdleTimeout  = time.Hour // a session expires after this much idle time on the state machine's clock
	maxSessions         = 1024
	maxClientIDLen      = 128     // maximum length of a client ID, in bytes
	maxCachedResultSize = 4 << 10 // maximum size of a cached result, in bytes
)

// cachedResult is the sequence number and result of an applied op.
type cachedResult struct {
	seq    uint64
	result op.Result
}

// clientSession caches the results that one client may still ask for, so that a retried op returns its original result
// instead of being applied again. Each chunk states the oldest op that its client awaits, so a session usually holds only
// the results of one batch. See section 6.3 of Ongaro, "Consensus: Bridging Theory and Practice".
type clientSession struct {
	client   string
	oldest   uint64 // the watermark: an op with a lower sequence number has no result here, and is never applied
	lastUsed time.Duration
	results  []cachedResult // ascending by seq
}

// find returns the position that the result of op seq has, or would have, in s.results.
func (s *clientSession) find(seq uint64) (i int, found bool) {
	if n := len(s.results); n == 0 || s.results[n-1].seq < seq {
		return n, false
	}
	return slices.BinarySearchFunc(s.results, seq, func(r cachedResult, seq uint64) int { return cmp.Compare(r.seq, seq) })
}

// beginChunk raises the watermark for c, drops the results below it, and makes room for those of c. dedupWindow bounds the
// results of a client that awaits one op for a long time.
func (s *clientSession) beginChunk(c op.Chunk) {
	end := c.First + uint64(c.Count)
	s.oldest = max(s.oldest, c.Oldest, end-min(end, dedupWindow))

	dropped, _ := s.find(s.oldest)
	s.results = slices.Delete(s.results, 0, dropped)

	// This chunk may be the client's last, so the array of a larger one must not remain.
	added := min(c.Count, dedupWindow)
	if cap(s.results) > 2*(len(s.results)+added) {
		s.results = append([]cachedResult(nil), s.results...)
	}
	s.results = slices.Grow(s.results, added)
}

// cacheResult adds the result of an op that has none yet.
func (s *clientSession) cacheResult(seq uint64, r op.Result) {
	if len(r.Bytes) > maxCachedResultSize {
		r = op.Result{Code: op.Stale} // too large to cache: a retry is not applied again, but gets no result
	}
	i, _ := s.find(seq)
	s.results = slices.Insert(s.results, i, cachedResult{seq, r})
}

// sessionTable holds the sessions of all clients. Its behavior depends only on the applied entries: an idle session
// counts as expired whether or not it has been swept.
type sessionTable struct {
	all       map[string]*clientSession
	lastSweep time.Duration
}

// open returns the client's session, creating it if necessary, and marks it as used at the given time.
func (t *sessionTable) open(client []byte, at time.Duration) *clientSession {
	if at-t.lastSweep > sessionIdleTimeout {
		t.sweep(at)
	}

	s := t.all[string(client)]
	if s == nil && len(t.all) >= maxSessions {
		t.makeRoom(at)
	}
	if s == nil || s.idle(at) {
		s = &clientSession{client: string(client)}
		t.all[s.client] = s
	}
	s.lastUsed = at
	return s
}

func (s *clientSession) idle(at time.Duration) bool { return at-s.lastUsed >= sessionIdleTimeout }

func (t *sessionTable) sweep(at time.Duration) {
	t.lastSweep = at
	for client, s := range t.all {
		if s.idle(at) {
			delete(t.all, client)
		}
	}
}

// makeRoom removes the idle sessions or, if there is none, the least recently used one.
func (t *sessionTable) makeRoom(at time.Duration) {
	t.sweep(at)
	if len(t.all) >= maxSessions {
		delete(t.all, slices.MinFunc(t.sorted(), func(a, b *clientSession) int {
			return cmp.Or(cmp.Compare(a.lastUsed, b.lastUsed), strings.Compare(a.client, b.client))
		}).client)
	}
}

func (t *sessionTable) sorted() []*clientSession {
	list := make([]*clientSession, 0, len(t.all))
	for _, s := range t.all {
		list = append(list, s)
	}
	slices.SortFunc(list, func(a, b *clientSession) int { return strings.Compare(a.client, b.client) })
	return list
}

// freeze returns a sorted copy of all sessions, which later ops do not change.
func (t *sessionTable) freeze() []clientSession {
	list := make([]clientSession, 0, len(t.all))
	for _, s := range t.sorted() {
		frozen := *s
		frozen.results = slices.Clone(s.results)
		list = append(list, frozen)
	}
	return list
}

// snapshot captures all sessions and returns a function that appends their encoding to b.
func (t *sessionTable) snapshot() func(b []byte) []byte {
	list := t.freeze()
	return func(b []byte) []byte {
		b = op.AppendUvarint(b, uint64(len(list)))
		for i := range list {
			b = appendSession(b, &list[i])
		}
		return b
	}
}

func appendSession(b []byte, s *clientSession) []byte {
	b = op.AppendBytes(b, s.client)
	b = op.AppendUvarint(b, s.oldest)
	b = op.AppendUvarint(b, uint64(s.lastUsed))
	b = op.AppendUvarint(b, uint64(len(s.results)))
	var result []byte
	for _, r := range s.results {
		result = op.AppendResult(result[:0], r.result)
		b = op.AppendUvarint(b, r.seq)
		b = op.AppendBytes(b, result)
	}
	return b
}

func readSessions(s *op.Stream) sessionTable {
	t := sessionTable{all: map[string]*clientSession{}}
	for n := s.Count(maxSessions); n > 0 && s.Err() == nil; n-- {
		one := &clientSession{client: s.String(maxClientIDLen), oldest: s.Uvarint(), lastUsed: readTime(s)}
		var previous uint64
		for k := s.Count(dedupWindow); k > 0 && s.Err() == nil; k-- {
			seq := s.Uvarint()
			r := op.NewReader(s.Bytes(maxCachedResultSize + 64))
			result := r.Result()
			if !r.Done() || seq <= previous || seq < one.oldest || seq-one.oldest >= dedupWindow {
				s.Fail(op.ErrCorrupt)
				break
			}
			one.cacheResult(seq, result)
			previous = seq
		}
		t.all[one.client] = one
	}
	return t
}
