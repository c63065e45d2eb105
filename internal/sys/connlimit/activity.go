package connlimit

import (
	"sync"
	"time"
)

const (
	// inactiveAfter is how long a client may take for its headers, and how far its upload may fall behind.
	inactiveAfter = 2 * time.Second
	// uploadTimePerByte is the wait that one byte of an upload makes up for. If any byte counted as progress, a client could
	// stay active by trickling its body.
	uploadTimePerByte = time.Millisecond
	// shortRequestTime is the age up to which a request is expected to end by itself soon.
	shortRequestTime = 2 * time.Second
	// followUpTime is the time after a request in which its response may be unsent, or the next request may be in transit.
	followUpTime = time.Second
)

// phase is the position of a connection in the cycle of its requests.
type phase int

const (
	phaseBusy phase = iota // it has a request, or its server reports no phases
	phaseNew               // the headers of its first request are not complete
	phaseIdle              // it is between requests
)

// activity records whether a server is waiting for the client of a connection, which determines the order of closing.
// Waiting for an upstream, or for the next message of a stream, does not count.
type activity struct {
	mu      sync.Mutex
	phase   phase
	since   time.Time     // the start of the wait for a request; in phaseBusy, the time up to which lag is counted
	streams int           // running HTTP/2 requests
	reads   int           // reads of uploads that have not returned
	lag     time.Duration // time spent in those reads, less what their bytes made up for

	finite      int       // running requests that are not known to be streams
	finiteSince time.Time // the start of the latest of them
	completed   time.Time // when the handler of a request last returned
}

// updateActivity calls change with the lock held, unless a is nil.
func (a *Account) updateActivity(change func(*activity)) {
	if a == nil {
		return
	}
	a.activity.mu.Lock()
	defer a.activity.mu.Unlock()
	change(&a.activity)
}

// SetNew records that the server waits for the first request, which includes a TLS handshake.
func (a *Account) SetNew() {
	a.updateActivity(func(v *activity) {
		v.phase = phaseNew
		v.since = time.Now()
	})
}

// SetBusy records that the headers of a request are complete.
func (a *Account) SetBusy() {
	a.updateActivity(func(v *activity) {
		v.phase = phaseBusy
		v.lag = 0
	})
}

// SetIdle records that the last request of a busy connection has ended.
func (a *Account) SetIdle() {
	a.updateActivity(func(v *activity) {
		if v.phase == phaseBusy {
			v.phase = phaseIdle
			v.since = time.Now()
		}
	})
}

// beginHeaders starts the time that an idle connection has for the headers of its next request.
func (a *Account) beginHeaders() {
	a.updateActivity(func(v *activity) {
		if v.phase == phaseIdle {
			v.since = time.Now()
		}
	})
}

// AddStreams records that n more HTTP/2 requests are running, or fewer if n is negative. A connection has stalled only if
// all of them wait for their uploads.
func (a *Account) AddStreams(n int) {
	a.updateActivity(func(v *activity) { v.streams += n })
}

// BeginFiniteRequest records the start of a request that is expected to end by itself, unlike a stream or a tunnel.
// EndFiniteRequest must follow.
func (a *Account) BeginFiniteRequest() {
	a.updateActivity(func(v *activity) {
		v.finite++
		v.finiteSince = time.Now()
	})
}

// EndFiniteRequest records that such a request has ended, or that its response may be a stream.
func (a *Account) EndFiniteRequest() {
	a.updateActivity(func(v *activity) { v.finite-- })
}

// CompleteRequest records that the handler of a request has returned.
func (a *Account) CompleteRequest() {
	a.updateActivity(func(v *activity) { v.completed = time.Now() })
}

// BeginUploadRead records that the server waits for a part of a request body. EndUploadRead must follow.
func (a *Account) BeginUploadRead() {
	a.updateActivity(func(v *activity) {
		v.countLag(time.Now())
		v.reads++
	})
}

// EndUploadRead records that a read has returned n bytes.
func (a *Account) EndUploadRead(n int) {
	a.updateActivity(func(v *activity) {
		v.countLag(time.Now())
		v.reads--
		v.lag = max(v.lag-time.Duration(n)*uploadTimePerByte, 0)
	})
}

// countLag brings v.lag up to date.
func (v *activity) countLag(now time.Time) {
	if v.phase != phaseBusy {
		return // a read can outlive its request
	}

	if v.reads > 0 {
		v.lag += now.Sub(v.since)
	}
	v.since = now
}

// usage returns the estimated memory and the activity of the connection. a.budget.mu must be held.
func (a *Account) usage(now time.Time) connUsage {
	held := a.held.Load()
	c := connUsage{account: a, peer: a.peer, bytes: a.estimate()}
	age, abandoned := a.oldestAbandoned(now)

	v := &a.activity
	v.mu.Lock()
	defer v.mu.Unlock()

	switch {
	case abandoned:
		// A young request will probably get its response soon, whereas ending it holds its slots for a whole timeout.
		c.waited = age
		c.abandoned = age >= inactiveAfter
	case v.phase != phaseBusy:
		// An idle connection holds memory while its next request arrives, or until the end of an HTTP/2 response is sent.
		c.waited = now.Sub(v.since)
		c.inactive = c.waited >= inactiveAfter || (v.phase == phaseIdle && held == 0)
		c.starting = !c.inactive
	case v.reads >= max(v.streams, 1):
		c.waited = v.lag + now.Sub(v.since)
		c.inactive = c.waited >= inactiveAfter
		c.starting = !c.inactive && now.Sub(a.openedAt) < inactiveAfter
	}

	running := v.finite > 0 && now.Sub(v.finiteSince) < shortRequestTime
	justCompleted := now.Sub(v.completed) < followUpTime
	c.short = !abandoned && (running || justCompleted)
	return c
}
