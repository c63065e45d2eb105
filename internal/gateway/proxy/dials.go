package proxy

import "sync"

// isolatedTimeoutError is a connect timeout during which the endpoint accepted a connection that was started later. The fault is
// then that of one connection, such as lost SYN packets, and does not mark the endpoint.
type isolatedTimeoutError struct{ error }

func (e isolatedTimeoutError) Unwrap() error { return e.error }

// dialTracker orders the overlapping dials of each endpoint. It has an entry only while a dial is in progress, because
// addresses may come from requests. The zero value is ready, and is safe for concurrent use.
type dialTracker struct {
	mu        sync.Mutex
	serial    uint64                   // of the latest dial
	endpoints map[string]endpointDials // by endpoint.String
}

type endpointDials struct {
	pending   int
	succeeded uint64 // highest serial number of a successful dial
}

// begin records the start of a dial, and returns the serial number that must be passed to end.
func (t *dialTracker) begin(to endpoint) uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.endpoints == nil {
		t.endpoints = map[string]endpointDials{}
	}

	dials := t.endpoints[to.String()]
	dials.pending++
	t.endpoints[to.String()] = dials

	t.serial++
	return t.serial
}

// end records the result of a dial, and reports whether a dial that began later has succeeded.
func (t *dialTracker) end(to endpoint, serial uint64, err error) (laterSucceeded bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	dials := t.endpoints[to.String()]
	dials.pending--
	if err == nil {
		dials.succeeded = max(dials.succeeded, serial)
	}

	if dials.pending == 0 {
		delete(t.endpoints, to.String())
	} else {
		t.endpoints[to.String()] = dials
	}
	return dials.succeeded > serial
}
