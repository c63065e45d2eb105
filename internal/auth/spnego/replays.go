package spnego

import (
	"context"
	"errors"
	"sync"
	"time"
)

// Replays remembers which authenticators were there, so that none counts twice. Its methods serve many requests
// at once.
type Replays interface {
	// First says whether nobody asked this of the key before; of several that ask at once, it is true for one.
	// The key is the SHA-256 of an authenticator, and until is when that ends to count: always the same for the
	// same key. An error means that it cannot tell, and then nobody is let in.
	First(ctx context.Context, key [32]byte, until time.Time) (bool, error)
}

// errFull says that there are too many authenticators to remember.
var errFull = errors.New("more tickets were shown within a few minutes than can be remembered")

const (
	shards     = 64
	mostMarks  = 1 << 21 // in all shards; about 60 MB
	generation = 30      // seconds

	clusterMarks = 500_000 // that all nodes remember together, as node has it
	ofOne        = 12      // one principal has a 12th of the room at most
)

// Memory is the Replays of one process. It knows about two million authenticators at most.
type Memory struct {
	shards [shards]shard
	most   int // marks in a shard
	owners owners
}

// mark is half of a key: whoever could make two of the same half would have broken the sealing of tickets.
type mark [16]byte

// shard holds its marks by the generation in which they end, so that old ones go all at once.
type shard struct {
	mu    sync.Mutex
	swept int64 // the generation in which that was done last
	marks map[int64]map[mark]struct{}
	held  int
}

// NewMemory makes a Memory.
func NewMemory() *Memory { return newMemory(mostMarks) }

func newMemory(most int) *Memory {
	m := &Memory{most: most / shards}
	for i := range m.shards {
		m.shards[i].marks = map[int64]map[mark]struct{}{}
	}
	return m
}

// First implements Replays. What is full lets in nobody new: to forget what still counts would let in somebody
// twice.
func (m *Memory) First(_ context.Context, key [32]byte, until time.Time) (bool, error) {
	s := &m.shards[key[len(key)-1]%shards]
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sweep(time.Now().Unix() / generation)
	ends := until.Unix()/generation + 1 // one more than need be: the caller's now is a little older than ours
	marks, it := s.marks[ends], mark(key[:16])
	if _, there := marks[it]; there {
		return false, nil
	}
	if s.held >= m.most {
		return false, errFull
	}
	if marks == nil {
		marks = map[mark]struct{}{}
		s.marks[ends] = marks
	}
	marks[it] = struct{}{}
	s.held++
	return true, nil
}

// sweep forgets the generations that ended before now.
func (s *shard) sweep(now int64) {
	if now == s.swept {
		return
	}
	s.swept = now
	for ends, marks := range s.marks {
		if ends < now {
			s.held -= len(marks)
			delete(s.marks, ends)
		}
	}
}

// owners counts the marks of a Memory by whose they are: who has an account can make hundreds in a second, and must not take
// all the room. There are never more entries than marks.
type owners struct {
	mu    sync.Mutex
	marks map[int64]map[string]int // by the generation in which they end
}

// held is how many of a principal's marks still count.
func (o *owners) held(who string) (n int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	now := time.Now().Unix() / generation
	for ends, marks := range o.marks {
		if ends < now {
			delete(o.marks, ends)
			continue
		}
		n += marks[who]
	}
	return n
}

func (o *owners) add(who string, until time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	ends := until.Unix()/generation + 1 // as in Memory
	if o.marks == nil {
		o.marks = map[int64]map[string]int{}
	}
	if o.marks[ends] == nil {
		o.marks[ends] = map[string]int{}
	}
	o.marks[ends][who]++
}
