// Simulation harness: lock clients, and the settings of locks.

package node

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host/apiserver"
	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lease"
	"github.com/cohortd/cohort/legion/lock"
)

// lockConn is the connection of one lock client to the node of its machine. It implements lock.Client.
type lockConn struct {
	b    *simMachine
	open context.Context // when it is done, all requests are interrupted and no new ones arrive
}

func callLock[T any](ctx context.Context, c lockConn, line string, body any) (result T, err error) {
	n, unreachable := c.b.running(), &api.Error{Kind: api.Unreachable, Message: "no node is running"}
	if n == nil || c.open.Err() != nil {
		return result, unreachable
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.open, cancel)()

	text, _ := json.Marshal(body)
	got := httptest.NewRecorder()
	apiserver.Handler(n.host.Routes()).ServeHTTP(got, apiRequest(line, string(text)).WithContext(ctx))

	switch {
	case ctx.Err() != nil || c.b.running() != n:
		return result, unreachable
	case got.Code != http.StatusOK:
		failure := new(api.Error)
		_ = json.Unmarshal(got.Body.Bytes(), failure) // an empty error fails the test as well
		return result, failure
	}

	err = json.Unmarshal(got.Body.Bytes(), &result)
	return result, err
}

func (c lockConn) Clock(ctx context.Context) (api.ClockResponse, error) {
	return callLock[api.ClockResponse](ctx, c, "GET /v1/clock", nil)
}

func (c lockConn) AcquireLock(ctx context.Context, r api.AcquireLockRequest) (api.AcquireLockResponse, error) {
	return callLock[api.AcquireLockResponse](ctx, c, "POST /v1/locks/acquire", r)
}

func (c lockConn) RenewLock(ctx context.Context, r api.RenewLockRequest) (api.RenewLockResponse, error) {
	return callLock[api.RenewLockResponse](ctx, c, "POST /v1/locks/renew", r)
}

func (c lockConn) ReleaseLock(ctx context.Context, r api.ReleaseLockRequest) (api.ReleaseLockResponse, error) {
	return callLock[api.ReleaseLockResponse](ctx, c, "POST /v1/locks/release", r)
}

func (m *simMachine) lockConn() lockConn { return lockConn{m, context.Background()} }

func (m *simMachine) lockList() api.LockList {
	m.w.t.Helper()
	var list api.LockList
	if err := m.callAPI("GET /v1/locks", &list); err != nil {
		m.w.t.Fatal(err)
	}
	return list
}

// lockUsers runs clients of one lock. It fails the test if two commands overlap or an epoch does not increase.
type lockUsers struct {
	w    *simCluster
	name string

	mu      sync.Mutex
	current *lockUser
	exited  time.Duration // when the last command exited
	epoch   uint64
	order   []string // of the commands that have started
}

// lockUser is one run of lock.Hold, and its command. The command ignores SIGTERM.
type lockUser struct {
	users      *lockUsers
	label      string
	runFor     time.Duration // 0: until exit is called
	disconnect context.CancelFunc
	cancel     context.CancelFunc
	done       chan struct{} // closed when Hold has returned
	result     lock.Result
	down       chan struct{}
	once       sync.Once
}

// start starts a client on b, and gives it time to reach the queue.
func (l *lockUsers) start(b *simMachine, label string, runFor time.Duration, o lock.Options) *lockUser {
	u := &lockUser{users: l, label: label, runFor: runFor, done: make(chan struct{}), down: make(chan struct{})}
	conn := lockConn{b: b}
	conn.open, u.disconnect = context.WithCancel(context.Background())
	ctx, cancel := context.WithCancel(context.Background())
	u.cancel, o.Name, o.Clock = cancel, l.name, b.clock

	go func() {
		defer close(u.done)
		var err error
		if u.result, err = lock.Hold(ctx, conn, o, u); err != nil {
			l.w.t.Errorf("%s: %v", label, err)
		}
	}()
	l.w.t.Cleanup(func() {
		cancel()
		u.exit()
		<-u.done
	})
	time.Sleep(5 * time.Millisecond)
	return u
}

// hold starts a client on b and waits until its command runs.
func (l *lockUsers) hold(b *simMachine, label string, o lock.Options) *lockUser {
	l.w.t.Helper()
	u := l.start(b, label, 0, o)
	l.w.eventually(time.Second, label+" runs", u.running)
	return u
}

// idleSince returns the time at which the last command exited, or the current time if one is running.
func (l *lockUsers) idleSince() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.current != nil {
		return l.w.now()
	}
	return l.exited
}

// wantOrder waits until as many commands have started as want lists, and compares them.
func (l *lockUsers) wantOrder(within time.Duration, want string) {
	l.w.t.Helper()
	var got []string
	l.w.eventually(within, "the commands "+want+" have started", func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		got = slices.Clone(l.order)
		return len(got) >= len(strings.Fields(want))
	})
	if !slices.Equal(got, strings.Fields(want)) {
		l.w.t.Fatalf("commands started in the order %v, want %s", got, want)
	}
}

func (u *lockUser) wantOutcome(within time.Duration, want lock.Outcome) {
	u.users.w.t.Helper()
	select {
	case <-u.done:
	case <-time.After(within):
		u.users.w.t.Fatalf("%s has not returned after %v", u.label, within)
	}
	if u.result.Outcome != want {
		u.users.w.t.Fatalf("%s returned %+v, want %v", u.label, u.result, want)
	}
}

func (u *lockUser) running() bool {
	u.users.mu.Lock()
	defer u.users.mu.Unlock()
	return u.users.current == u
}

func (u *lockUser) exit() {
	u.once.Do(func() {
		u.users.mu.Lock()
		defer u.users.mu.Unlock()
		if u.users.current == u {
			u.users.current = nil
			u.users.exited = u.users.w.now()
		}
		close(u.down)
	})
}

func (u *lockUser) Start(spec lease.WorkloadSpec) (lease.Workload, error) {
	us := u.users
	us.mu.Lock()
	defer us.mu.Unlock()
	if us.current != nil {
		us.w.t.Errorf("at %v: %s starts while %s runs", us.w.now(), u.label, us.current.label)
	}
	if spec.Epoch <= us.epoch {
		us.w.t.Errorf("%s has epoch %d after %d", u.label, spec.Epoch, us.epoch)
	}

	us.current, us.epoch, us.order = u, spec.Epoch, append(us.order, u.label)
	if u.runFor > 0 {
		time.AfterFunc(u.runFor, u.exit)
	}
	return u, nil
}

func (u *lockUser) Extend(clock.Reading)           {}
func (u *lockUser) Stop(grace time.Duration)       { time.AfterFunc(grace, u.exit) }
func (u *lockUser) Abort()                         {} // the command lives until the kill time
func (u *lockUser) Kill()                          { u.exit() }
func (u *lockUser) Ended() <-chan struct{}         { return u.down }
func (u *lockUser) Down() <-chan struct{}          { return u.down }
func (u *lockUser) Outcome() lease.WorkloadOutcome { return lease.WorkloadOutcome{Undone: true} }

func requireJobLock(b *simMachine) { b.cfg.API.RequiredLocks = []string{"job"} }

// wantNotHeldRemedy checks that m reports lock-not-held with a remedy that contains text.
func (m *simMachine) wantNotHeldRemedy(text string) {
	m.w.t.Helper()
	problems := m.running().clusterHealth.Current().Problems
	if !slices.ContainsFunc(problems, func(p api.Problem) bool { return p.Kind == "lock-not-held" && strings.Contains(p.Remedy, text) }) {
		m.w.t.Errorf("problems = %+v, want lock-not-held with the remedy %q", problems, text)
	}
}

const (
	longLease     = 2 * time.Minute
	longLeaseWait = longLease * 101 / 99 // with the margin for clock rates
)

func withLongLeases(b *simMachine) { b.cfg.API.MaxLockLease = longLease }

const (
	lockFailover = 7600 * time.Millisecond // maximum time from a fault to the next holder
	briefly      = 10 * time.Millisecond   // run time of a short command
)

// startLocks starts three nodes without a legion. It returns the control leader first.
func startLocks(w *simCluster, options ...machineOption) (users *lockUsers, leader, a, b *simMachine) {
	all := w.start(3, append(options, func(b *simMachine) { b.cfg.Legions = nil })...)
	w.eventually(20*time.Second, "all are voters", func() bool { return w.voters(all...) == 3 && w.leader("control") != nil })
	time.Sleep(2 * time.Second) // a machine that is killed in its first second can take seconds to restart
	leader = w.leader("control")
	followers := w.others(leader)
	return &lockUsers{w: w, name: "job"}, leader, followers[0], followers[1]
}
