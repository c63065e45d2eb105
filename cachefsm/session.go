package cachefsm

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
)

const (
	dedupWindow         = 8192      // number of results cached per client
	sessionIdleTimeout  = time.Hour // a session expires after this much idle time on the state machine's clock
	maxSessions         = 1024
	maxClientIDLen      = 128     // maximum length of a client ID, in bytes
	maxCachedResultSize = 4 << 10 // maximum size of a cached result, in bytes
	resultsPerPage      = 256
)

// cachedResult is the sequence number and result of an applied op.
type cachedResult struct {
	seq    uint64
	result op.Result
}

type resultPage struct {
	epoch uint64 // sessionTable.epoch when the page was created; older pages are shared with a snapshot
	slots [resultsPerPage]cachedResult
}

// clientSession caches one client's recent results, so that a retried op returns its original result instead of being
// applied again.
type clientSession struct {
	client     string
	highestSeq uint64 // highest sequence number seen
	lastUsed   time.Duration
	pages      [dedupWindow / resultsPerPage]*resultPage
}

func (s *clientSession) slot(seq uint64) *cachedResult {
	page := s.pages[seq%dedupWindow/resultsPerPage]
	if page == nil {
		return nil
	}
	return &page.slots[seq%resultsPerPage]
}

func (s *clientSession) cacheResult(seq uint64, r op.Result, epoch uint64) {
	i := seq % dedupWindow / resultsPerPage
	page := s.pages[i]
	if page == nil {
		page = &resultPage{epoch: epoch}
	} else if page.epoch != epoch {
		c := *page
		c.epoch = epoch
		page = &c
	}

	s.pages[i] = page
	if len(r.Bytes) > maxCachedResultSize {
		r = op.Result{Code: op.Stale} // too large to cache: a retry is not applied again, but gets no result
	}
	page.slots[seq%resultsPerPage] = cachedResult{seq, r}
	s.highestSeq = max(s.highestSeq, seq)
}

// sessionTable holds the sessions of all clients. Its behavior depends only on the applied entries: an idle session
// counts as expired whether or not it has been swept.
type sessionTable struct {
	all       map[string]*clientSession
	epoch     uint64
	lastSweep time.Duration
}

// open returns the client's session, creating it if necessary, and marks it as used at the given time.
func (t *sessionTable) open(client []byte, at time.Duration) *clientSession {
	s := t.all[string(client)]
	if s == nil || s.idle(at) {
		if (s == nil && len(t.all) >= maxSessions) || at-t.lastSweep > sessionIdleTimeout {
			t.sweep(at)
		}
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
	t.epoch++
	list := make([]clientSession, 0, len(t.all))
	for _, s := range t.sorted() {
		list = append(list, *s)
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
	b = op.AppendUvarint(b, s.highestSeq)
	b = op.AppendUvarint(b, uint64(s.lastUsed))
	kept := s.resultsInWindow()
	b = op.AppendUvarint(b, uint64(len(kept)))
	var result []byte
	for i := range kept {
		result = op.AppendResult(result[:0], kept[i].result)
		b = op.AppendUvarint(b, kept[i].seq)
		b = op.AppendBytes(b, result)
	}
	return b
}

// resultsInWindow returns the cached results that a retry can still receive, in slot order.
func (s *clientSession) resultsInWindow() []cachedResult {
	var kept []cachedResult
	for _, page := range s.pages {
		for i := range page.filled() {
			if page.slots[i].seq+dedupWindow > s.highestSeq { // skip results that a jump in sequence numbers pushed out of the window
				kept = append(kept, page.slots[i])
			}
		}
	}
	return kept
}

// filled yields the indexes of the used slots. p may be nil.
func (p *resultPage) filled() func(yield func(int) bool) {
	return func(yield func(int) bool) {
		if p == nil {
			return
		}
		for i := range p.slots {
			if p.slots[i].seq != 0 && !yield(i) {
				return
			}
		}
	}
}

func readSessions(s *op.Stream) sessionTable {
	t := sessionTable{all: map[string]*clientSession{}}
	for n := s.Count(maxSessions); n > 0 && s.Err() == nil; n-- {
		one := &clientSession{client: s.String(maxClientIDLen), highestSeq: s.Uvarint(), lastUsed: readTime(s)}
		for k := s.Count(dedupWindow); k > 0 && s.Err() == nil; k-- {
			seq := s.Uvarint()
			r := op.NewReader(s.Bytes(maxCachedResultSize + 64))
			result := r.Result()
			if !r.Done() || seq == 0 || seq > one.highestSeq || seq+dedupWindow <= one.highestSeq {
				s.Fail(op.ErrCorrupt)
				break
			}
			one.cacheResult(seq, result, 0)
		}
		t.all[one.client] = one
	}
	return t
}
