package lock

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/natural"
)

const (
	listTimeout   = time.Second // how long a listing waits for a quorum; it then serves the local copy
	exitListedFor = 24 * time.Hour
)

func stateOf(l lord.Lock) api.LockState {
	switch {
	case l.Phase == lord.Vacant, l.Phase == lord.Offered:
		return api.LockFree
	case l.InHold():
		return api.LockInHold
	case l.Phase == lord.Held:
		return api.LockRunning
	}
	return api.LockStopping
}

func (s *Service) describe(name string, l lord.Lock) api.Lock {
	out := api.Lock{Name: name, State: stateOf(l), Waiters: len(l.Waiters), Required: slices.Contains(s.Required, name)}
	for _, m := range s.waitingMembers(l) {
		out.WaitingNodes = append(out.WaitingNodes, m.Name)
	}
	slices.SortFunc(out.WaitingNodes, natural.Compare)

	if out.State != api.LockFree {
		out.Holder = s.host.Name(l.Holder)
		out.Epoch = l.Epoch
		out.Since = l.Run.Since
		out.UID = new(uint32(l.Run.UID))
		out.PID = int(l.Run.PID)
		out.HoldUntil = l.Run.HoldUntil
		out.NoStandby = out.Required && !s.hasStandby(l)
	}
	return out
}

func (s *Service) describeExit(e lord.LockExit) api.LockExit {
	return api.LockExit{Reason: api.LockExitReason(e.Reason), Code: e.Code, Killed: e.Killed, Node: s.host.Name(e.Node), Epoch: e.Epoch, At: e.At}
}

// list returns the locks that are in use, are required, or had a holder recently.
func (s *Service) list(r *host.Request) (any, error) {
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	res, err := s.Group.Read(ctx, lord.QueryLocks(), true)
	list := api.LockList{Locks: []api.Lock{}, Stale: err != nil}
	if list.Stale {
		res = s.Leases.Read(lord.QueryLocks())
	}
	locks, exits, err := lord.DecodeLocks(res.Bytes)
	if err != nil {
		return nil, err
	}

	maps.DeleteFunc(exits, func(_ string, e lord.LockExit) bool { return time.Since(e.At) > exitListedFor })
	names := slices.Concat(s.Required, slices.Collect(maps.Keys(locks)), slices.Collect(maps.Keys(exits)))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		entry := s.describe(name, locks[name])
		if e, ok := exits[name]; ok {
			entry.LastExit = s.describeExit(e)
		}
		list.Locks = append(list.Locks, entry)
	}
	return list, nil
}

// fillStatus adds the required locks and the first held ones. It reads the local replica, so it needs no quorum.
func (s *Service) fillStatus(status *api.Status) {
	locks := s.Leases.Locks().Locks
	required := slices.Compact(slices.Sorted(slices.Values(s.Required)))
	var held []string
	for name, l := range locks {
		if stateOf(l) != api.LockFree && !slices.Contains(required, name) {
			held = append(held, name)
		}
	}
	if len(required)+len(held) == 0 {
		return
	}

	slices.Sort(held)
	room := max(api.MaxStatusLocks-len(required), 0)
	listed := held[:min(len(held), room)]

	stale := s.Group.Leader() == "" || s.Group.Disk().Stalled // heartbeats continue during a stall, but entries do not
	status.Locks = api.LockList{Stale: stale, Omitted: len(held) - len(listed)}
	for _, name := range slices.Concat(required, listed) {
		entry := s.describe(name, locks[name])
		if e := s.Leases.LastExit(name); time.Since(e.At) <= exitListedFor {
			entry.LastExit = s.describeExit(e)
		}
		status.Locks.Locks = append(status.Locks.Locks, entry)
	}
}

// stop commits the stop of a lock's holder (R43), and returns the lock as it was before.
func (s *Service) stop(r *host.Request, req api.StopLockRequest) (any, error) {
	if err := api.CheckLockName(req.Name); err != nil {
		return nil, err
	}
	res, err := s.Group.Read(r.Context(), lord.QueryLocks(), true)
	if err != nil {
		return nil, host.QuorumError(err)
	}
	locks, _, err := lord.DecodeLocks(res.Bytes)
	if err != nil {
		return nil, err
	}

	l := s.describe(req.Name, locks[req.Name])
	if l.State == api.LockFree {
		return nil, api.Errorf(api.NotFound, "lock %s has no holder; see `cohort locks`", req.Name)
	}
	if req.Epoch == 0 {
		req.Epoch = l.Epoch
	}

	res, err = s.Group.Do(r.Context(), lord.StopLock(req.Name, req.Epoch))
	if err != nil {
		return nil, host.QuorumError(err)
	}
	if res.Code != op.OK {
		return nil, api.Errorf(api.Conflict, "epoch %d of lock %s has already ended; nothing was stopped", req.Epoch, req.Name)
	}
	s.Log.Info("operator requested the stop of a lock holder", "lock", l.Name, "holder", l.Holder, "epoch", req.Epoch)
	return l, nil
}

// AppSocketLocks returns the sorted names of the locks that clients hold or wait for through this node's app socket.
func (s *Service) AppSocketLocks() []string {
	return s.locksInUse(func(l lord.Lock) bool { return l.Run.AppSocket }, func(w *LocalWaiter) bool { return w.appSocket })
}

// locksInUse returns the sorted names of the locks that have a matching holder or waiter on this node.
func (s *Service) locksInUse(matchHolder func(lord.Lock) bool, matchWaiter func(*LocalWaiter) bool) (names []string) {
	for _, l := range s.localLocks() {
		if s.hasClient(l) && matchHolder(l) {
			names = append(names, l.Legion)
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for key, w := range s.queue.waiters {
		waiting := w.Reply != nil || s.Leases.Lock(key.lock).Find(s.host.ID(), key.client) >= 0
		if matchWaiter(w) && waiting {
			names = append(names, key.lock)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
