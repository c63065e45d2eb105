package lock

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// reconnectGrace is how long a waiter without a request keeps its place: between two requests, and after a reload or
// restart of the node.
const reconnectGrace = 3 * time.Second

const eraWaitReason = "after a recovery or restore, no lock is granted until lock-max-lease has passed"

// LocalQueue matches the replicated waiters of this node with the requests of its clients. It reads no clock.
type LocalQueue struct {
	node     string
	waiters  map[waiterKey]*LocalWaiter
	arrivals uint64
}

// NewLocalQueue returns the empty queue of the node with the given ID.
func NewLocalQueue(node string) *LocalQueue {
	return &LocalQueue{node: node, waiters: map[waiterKey]*LocalWaiter{}}
}

type waiterKey struct {
	lock   string
	client uint64
}

// LocalWaiter is a client of this node that waits for a lock.
type LocalWaiter struct {
	arrival     uint64
	request     api.AcquireLockRequest
	Reply       chan AcquireReply // of the request in progress, or nil; it has room for the one reply
	idleSince   clock.Reading     // when the last request ended
	appSocket   bool              // the client uses the app socket
	gone        bool              // the client has disconnected, or was refused
	queued      bool              // this replica has the waiter
	drainSent   bool              // the client has been notified of the current drain
	eraWaitSent bool              // likewise for the wait after a recovery
	offered     uint64            // epoch whose first renewal is awaited
	sent        lord.WaiterMode   // in the last change
	sentAt      clock.Reading
}

// AcquireReply is the result of one request to acquire a lock.
type AcquireReply struct {
	api.AcquireLockResponse
	err error
}

func (q *LocalQueue) waiter(now clock.Reading, key waiterKey) *LocalWaiter {
	if q.waiters[key] == nil {
		q.arrivals++
		q.waiters[key] = &LocalWaiter{arrival: q.arrivals, idleSince: now}
	}
	return q.waiters[key]
}

// Attach begins a request. It replaces an earlier request of the same client.
func (q *LocalQueue) Attach(now clock.Reading, r api.AcquireLockRequest) *LocalWaiter {
	w := q.waiter(now, waiterKey{r.Name, r.Client})
	w.request = r
	w.Reply = make(chan AcquireReply, 1)
	w.gone = false
	return w
}

// Finish ends the request in progress.
func (w *LocalWaiter) Finish(now clock.Reading, reply AcquireReply, gone bool) {
	w.Reply <- reply
	w.Reply = nil
	w.idleSince = now
	w.gone = gone
}

// Respond finishes the requests that table decides.
func (q *LocalQueue) Respond(now clock.Reading, table lord.LockTable, draining bool, nodeName func(id string) string) {
	for key, w := range q.waiters {
		if w.Reply == nil {
			continue
		}
		l := table.Locks[key.lock]
		w.queued = l.Find(q.node, key.client) >= 0
		w.drainSent = w.drainSent && draining

		offered := l.Phase == lord.Offered && l.Holder == q.node && l.Incarnation == key.client
		var reply AcquireReply
		switch {
		case draining && w.request.Nonblock:
			reply.Status = api.LockDraining
		case draining && w.queued && !w.drainSent:
			reply.Status = api.LockDraining
			w.drainSent = true
			w.Finish(now, reply, false)
			continue
		case draining, !w.queued:
			continue
		case offered && l.Epoch > w.request.After:
			reply.Status = api.LockOffered
			reply.Epoch = l.Epoch
			reply.Timing = encodeTiming(l.Timing)
			w.offered = l.Epoch
		case w.request.Nonblock && l.Phase != lord.Vacant && l.Phase != lord.Offered:
			// A state that contains the waiter is later than the client's first request, so the result is linearizable.
			// An offer to another waiter decides nothing yet, because that waiter may be dead.
			reply.Status = api.LockBusy
			reply.Holder = nodeName(l.Holder)
		case table.EraIndex != 0 && !w.eraWaitSent:
			reply.err = api.Errorf(api.NotReady, eraWaitReason)
			w.eraWaitSent = true
			w.Finish(now, reply, false)
			continue
		default:
			continue
		}
		w.Finish(now, reply, reply.Status != api.LockOffered)
	}
}

// Changes returns what is missing in table, in order of arrival, and forgets the waiters that are no longer needed.
func (q *LocalQueue) Changes(now clock.Reading, table lord.LockTable, draining bool) (changes []lord.WaiterChange) {
	replicated := map[waiterKey]lord.Waiter{}
	for name, l := range table.Locks {
		for _, w := range l.Waiters {
			if key := (waiterKey{name, w.Client}); w.Node == q.node {
				replicated[key] = w
				q.waiter(now, key) // after a reload or restart, its client has yet to reconnect
			}
		}
	}

	for _, key := range slices.SortedFunc(maps.Keys(q.waiters), func(a, b waiterKey) int {
		return cmp.Compare(q.waiters[a].arrival, q.waiters[b].arrival)
	}) {
		w := q.waiters[key]
		have, queued := replicated[key]
		abandoned := w.Reply == nil && now.MinSince(w.idleSince) > reconnectGrace
		c := lord.WaiterChange{Lock: key.lock, Client: key.client, StopGrace: w.request.StopGrace, Lease: w.request.Lease}
		switch {
		case abandoned && !queued:
			delete(q.waiters, key)
		case queued && (abandoned || w.gone):
			c.Mode = lord.WaiterGone
		case w.Reply == nil:
			if queued && draining && !have.Paused {
				c.Mode = lord.WaiterPaused
				c.StopGrace = have.StopGrace
				c.Lease = have.Lease
			}
		case queued && have.Paused == draining:
		case draining:
			c.Mode = lord.WaiterPaused
		default:
			c.Mode = lord.WaiterReady
		}

		// A follower applies a change shortly after its commit is confirmed, so it must not repeat the change at once.
		due := c.Mode != w.sent || now.MaxSince(w.sentAt) >= commitRetry
		if c.Mode != 0 && due && len(changes) < lord.MaxWaiters {
			w.sent = c.Mode
			w.sentAt = now
			changes = append(changes, c)
		}
	}
	return changes
}

// reject fails the requests whose changes exceeded the capacity, and returns their number.
func (q *LocalQueue) reject(now clock.Reading, changes []lord.WaiterChange, res op.Result) (count uint64) {
	for i, code := range res.Bytes {
		c := changes[i]
		if w := q.waiters[waiterKey{c.Lock, c.Client}]; op.Code(code) == op.Full && w != nil && w.Reply != nil {
			err := api.Errorf(api.Conflict,
				"cannot wait for lock %s: the cluster has reached its limit of %d locks or %d waiters; see `cohort locks`",
				c.Lock, lord.MaxLocks, lord.MaxWaiters)
			w.Finish(now, AcquireReply{err: err}, true)
			count++
		}
	}
	return count
}
