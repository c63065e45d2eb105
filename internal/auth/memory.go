package auth

import (
	"context"
	"strconv"
	"sync"
	"time"
)

// mostRemember is how many credentials one action remembers.
const mostRemember = 10_000

// memory is what one back end said a while ago, and what it is being asked now. It knows credentials by their
// MAC alone: no password is kept. Equal credentials that come at once are one call.
type memory struct {
	keyed *keyed
	how   Common
	wait  *sync.WaitGroup // of the calls

	mu      sync.Mutex
	kept    expiring[mac, kept]
	flights map[mac]*flight
}

// kept is an answer that counts without asking until fresh ends.
type kept struct {
	Result
	fresh time.Time
}

// flight is a call that is under way. It ends when nobody waits for it any more.
type flight struct {
	stop    context.CancelFunc
	done    chan struct{}
	res     Result // once done is closed
	waiting int    // under memory.mu
}

func newMemory(k *keyed, how Common, wait *sync.WaitGroup) *memory {
	return &memory{keyed: k, how: how, wait: wait, kept: newExpiring[mac, kept](mostRemember), flights: map[mac]*flight{}}
}

// ask judges credentials that nothing is remembered of.
type ask func(ctx context.Context, c Credentials) Result

// answer is what is remembered of the credentials, or what asking gives. Answers of another version are as
// good as forgotten.
func (m *memory) answer(ctx context.Context, c Credentials, version uint64, asking ask) Result {
	key := m.key(c, version)
	now := time.Now()
	m.mu.Lock()
	if k, ok := m.kept.get(key, now); ok && now.Before(k.fresh) {
		m.mu.Unlock()
		k.from = fromMemory
		return k.Result
	}
	f := m.flights[key]
	if f == nil {
		f = m.takeOff(key, c, asking)
	}
	f.waiting++
	m.mu.Unlock()
	select {
	case <-f.done:
		return f.res
	case <-ctx.Done():
		m.leave(key, f)
		return Result{Outcome: Unavailable, Reason: ctx.Err().Error()}
	}
}

func (m *memory) key(c Credentials, version uint64) mac {
	var digits [20]byte
	safe := ""
	if c.Secure {
		safe = "s" // a back end may refuse what came in the clear
	}
	client := ""
	if m.how.ByClient {
		client = c.Remote
	}
	return m.keyed.sum(c.User, c.Password, safe, client, string(strconv.AppendUint(digits[:0], version, 36)))
}

// takeOff begins a call for all that wait for it: the end of one's request must not end that of the others.
func (m *memory) takeOff(key mac, c Credentials, asking ask) *flight {
	ctx, stop := context.WithCancel(context.Background())
	f := &flight{stop: stop, done: make(chan struct{})}
	m.flights[key] = f
	m.wait.Go(func() {
		defer stop()
		m.land(key, f, asking(ctx, c))
	})
	return f
}

// land tells those who wait, and keeps what can be kept.
func (m *memory) land(key mac, f *flight, res Result) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.flights[key] == f {
		delete(m.flights, key)
	}
	f.res = m.keep(key, res)
	close(f.done)
}

// keep remembers res. What is said in its place when the back end cannot tell is an Accept not long ago.
func (m *memory) keep(key mac, res Result) Result {
	now := time.Now()
	switch res.Outcome {
	case Accept:
		fresh := now.Add(m.how.Cache)
		end := fresh.Add(m.how.StaleIfError)
		if !res.Until.IsZero() {
			fresh, end = earlier(fresh, res.Until), earlier(end, res.Until)
		}
		m.kept.put(key, kept{res, fresh}, end)
	case Reject, Forbidden:
		end := now.Add(m.how.Negative)
		m.kept.put(key, kept{res, end}, end)
	case Unavailable:
		if k, ok := m.kept.get(key, now); ok { // an Accept: no other is kept beyond its time
			k.from = fromStale
			return k.Result
		}
	}
	return res
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

func (m *memory) leave(key mac, f *flight) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if f.waiting--; f.waiting > 0 {
		return
	}
	f.stop()
	if m.flights[key] == f {
		delete(m.flights, key) // who comes now has nothing to expect of it
	}
}
