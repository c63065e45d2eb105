package connlimit

import (
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// MemoryBudget limits the memory that the connections of one server hold together. A connection that holds no more than
// the allowance is neither counted nor closed, so the budget does not limit the number of ordinary clients. It is safe
// for concurrent use.
type MemoryBudget struct {
	capacity, allowance int64
	log                 *slog.Logger

	mu         sync.Mutex
	used       int64                 // by the candidates
	closing    int64                 // by evicted connections whose requests have not ended yet
	candidates map[*Account]struct{} // open connections that exceed the allowance; at most capacity/allowance
	evicted    uint64
	warnings   clock.Throttle
}

// NewMemoryBudget returns a MemoryBudget of capacity bytes, with an allowance in bytes for each connection.
func NewMemoryBudget(capacity, allowance int64, log *slog.Logger) *MemoryBudget {
	return &MemoryBudget{capacity: capacity, allowance: allowance, log: log, candidates: map[*Account]struct{}{}}
}

// Account is the memory of one connection in a MemoryBudget. The methods of a nil Account do nothing.
type Account struct {
	budget *MemoryBudget
	conn   io.Closer
	held   atomic.Int64

	// The remaining fields are guarded by budget.mu.
	counted int64     // the part of budget.used or budget.closing that belongs to this connection
	since   time.Time // when the connection exceeded the allowance or last made progress
	evicted bool
}

// Open returns an empty Account for conn. The caller must subtract everything that it adds. conn.Close must not wait for
// the peer.
func (b *MemoryBudget) Open(conn io.Closer) *Account { return &Account{budget: b, conn: conn} }

// Add records that the connection holds n more bytes, or fewer if n is negative. If that exceeds the capacity, Add closes
// connections, possibly this one.
func (a *Account) Add(n int64) {
	if a == nil || n == 0 {
		return
	}

	b := a.budget
	if held := a.held.Add(n); max(held, held-n) <= b.allowance {
		return
	}

	b.mu.Lock()
	was := a.counted
	a.counted = a.held.Load()
	if a.counted <= b.allowance {
		a.counted = 0
		delete(b.candidates, a)
	} else if was == 0 && !a.evicted {
		b.candidates[a] = struct{}{}
		a.since = time.Now()
	}

	if a.evicted {
		b.closing += a.counted - was
	} else {
		b.used += a.counted - was
	}

	var victims []io.Closer
	for b.used > b.capacity {
		victims = append(victims, b.evict())
	}

	evicted := b.evicted
	warn := len(victims) > 0 && b.warnings.Allow(warnInterval)
	b.mu.Unlock()

	for _, conn := range victims {
		conn.Close()
	}
	if warn {
		b.log.Warn("memory limit for unfinished requests reached; closing connections", "max_bytes", b.capacity, "closed_total", evicted)
	}
}

// HasRoom reports whether the connection may start a request. A request can outlive its connection, so closing
// connections alone is not a bound. While closed connections still hold a whole capacity, the others are limited to the
// allowance.
func (a *Account) HasRoom() bool {
	if a == nil || a.held.Load() <= a.budget.allowance {
		return true
	}
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	return !a.evicted && a.budget.closing <= a.budget.capacity
}

// Progress records that the connection has completed a request, which makes it less likely to be closed.
func (a *Account) Progress() {
	if a == nil || a.held.Load() <= a.budget.allowance {
		return
	}
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	a.since = time.Now()
}

// evict removes and returns the connection with the largest product of memory and time without progress. By size alone,
// many small stalled connections would displace a busy one. By time alone, a few large new ones would displace all others.
func (b *MemoryBudget) evict() io.Closer {
	var victim *Account
	now := time.Now()
	worst := 0.0
	for a := range b.candidates {
		if score := float64(a.counted) * float64(now.Sub(a.since)+1); score > worst {
			victim = a
			worst = score
		}
	}

	b.used -= victim.counted
	b.closing += victim.counted
	b.evicted++
	victim.evicted = true
	delete(b.candidates, victim)
	return victim.conn
}
