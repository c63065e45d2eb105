package auth

import (
	"container/list"
	"context"
	"time"
)

// A failure is counted only when its check ends, so the counters alone would admit any number of simultaneous guesses.
// A login therefore needs a turn: a slot in the queue of its pair and one in the queue of its address. A queue has as
// many slots as its rule allows failures, and a slot is released only after the failure has been counted. When the last
// allowed failure starts a ban, fewer than that many other guesses are being checked, so the total stays below twice
// the limit.
//
// The user limit has no queue, because guesses from other addresses would then make the user wait. The exception is a
// client without an address, to which no other limit applies.

// turn is the permission to check one guess. Simultaneous requests with the same credentials share it. Its fields are
// guarded by loginThrottle.mu.
type turn struct {
	key      macSum
	queues   []queueKey    // in the order in which slots are taken
	held     int           // the turn has a slot in queues[:held]
	waiting  *list.Element // its place in queues[held]; nil once granted
	requests int
	granted  chan struct{} // closed when the turn has all its slots
}

// queueKey identifies the queue of one address, user or pair.
type queueKey struct {
	rule    *throttleRule
	counter macSum
}

// turnQueue holds the turns of one address, user or pair. It exists only while it has any.
type turnQueue struct {
	running int
	full    bool      // no slot is free
	waiting list.List // of *turn, oldest first
}

// queuesOf returns the queues in which the client needs a slot. The pair comes first, so that guesses for one user
// cannot take all slots of an address.
func (t *loginThrottle) queuesOf(c throttleSubject) (keys []queueKey) {
	for i := len(t.rules) - 1; i >= 0; i-- {
		r := &t.rules[i]
		if !r.byNet && c.net != "" {
			continue
		}
		if counter, ok := r.keyFor(t.hasher, c); ok {
			keys = append(keys, queueKey{r, counter})
		}
	}
	return keys
}

// mustWait reports whether a new turn of the client would have to wait.
func (t *loginThrottle) mustWait(c Credentials) bool {
	if t.fullQueues.Load() == 0 {
		return false
	}

	keys := t.queuesOf(subjectOf(c))
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.anyFull(keys)
}

// awaitTurn waits until the credentials may be checked. Unless it returns the error of ctx, the caller must call endTurn.
// There is no timeout, because each check ahead in the queue has one.
func (t *loginThrottle) awaitTurn(ctx context.Context, c Credentials) (*turn, error) {
	tn := t.joinTurn(c)
	select {
	case <-tn.granted:
		return tn, nil
	default:
	}

	select {
	case <-tn.granted:
		return tn, nil
	case <-ctx.Done():
		t.endTurn(tn)
		return nil, ctx.Err()
	}
}

func (t *loginThrottle) joinTurn(c Credentials) *turn {
	subject := subjectOf(c)
	keys := t.queuesOf(subject)
	key := t.hasher.sum("turn", subject.net, c.User, c.Password, string(c.Token))
	divisor := t.divisor()

	t.mu.Lock()
	defer t.mu.Unlock()
	t.slotDivisor = divisor

	// Joining a running turn must not overtake other guesses: the quick response would confirm the password.
	tn := t.turns[key]
	if tn == nil || (tn.waiting == nil && t.anyFull(keys)) {
		tn = &turn{key: key, queues: keys, granted: make(chan struct{})}
		t.turns[key] = tn
		t.takeSlots(tn)
	}
	tn.requests++
	return tn
}

// endTurn ends one request's share of a turn. The last one passes the slots on.
func (t *loginThrottle) endTurn(tn *turn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	tn.requests--
	if tn.requests > 0 {
		return
	}

	if t.turns[tn.key] == tn {
		delete(t.turns, tn.key)
	}
	if tn.waiting != nil {
		key := tn.queues[tn.held]
		t.queues[key].waiting.Remove(tn.waiting)
		t.advance(key)
	}
	for _, key := range tn.queues[:tn.held] {
		t.queues[key].running--
		t.advance(key)
	}
}

// takeSlots grants the turn if it has all its slots, and otherwise adds it to its next queue. The caller must hold t.mu.
func (t *loginThrottle) takeSlots(tn *turn) {
	if tn.held == len(tn.queues) {
		close(tn.granted)
		return
	}

	key := tn.queues[tn.held]
	if t.queues[key] == nil {
		t.queues[key] = new(turnQueue)
	}
	tn.waiting = t.queues[key].waiting.PushBack(tn)
	t.advance(key)
}

// advance gives the free slots of a queue to its oldest turns. The caller must hold t.mu.
func (t *loginThrottle) advance(key queueKey) {
	q := t.queues[key]
	slots := t.slots(key)
	for q.running < slots && q.waiting.Len() > 0 {
		tn := q.waiting.Remove(q.waiting.Front()).(*turn)
		tn.waiting = nil
		tn.held++
		q.running++
		t.takeSlots(tn)
	}

	full := q.running >= slots
	switch {
	case full && !q.full:
		t.fullQueues.Add(1)
	case !full && q.full:
		t.fullQueues.Add(-1)
	}
	q.full = full

	if q.running == 0 {
		delete(t.queues, key)
	}
}

// slots returns how many guesses of a queue may be checked at one time. The caller must hold t.mu.
func (t *loginThrottle) slots(key queueKey) int {
	now := time.Now()
	rec, _ := t.failures.get(key.counter, now)
	if rec.penalized > 0 && rec.window == windowAt(now, key.rule.Window).number {
		return 1 // each further failure starts a penalty
	}
	return int(max(key.rule.Failures/t.slotDivisor, 1))
}

// anyFull reports whether one of the queues has no free slot. The caller must hold t.mu.
func (t *loginThrottle) anyFull(keys []queueKey) bool {
	for _, key := range keys {
		if q := t.queues[key]; q != nil && q.full {
			return true
		}
	}
	return false
}
