package node

import (
	"context"
	"errors"
	"iter"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/gateway/pathutil"
	"github.com/cohortd/cohort/internal/health/configdiff"
	"github.com/cohortd/cohort/internal/limiter"
	"github.com/cohortd/cohort/internal/sys/lifecycle"
	"github.com/cohortd/cohort/internal/telemetry/collect"
	"github.com/cohortd/cohort/internal/telemetry/stats"
	"github.com/cohortd/cohort/router"
)

// policy is the compiled form of the options that a reload swaps in the running process. A request uses one policy from
// start to end. Only users and idle change after it has been activated.
type policy struct {
	cfg       *config.Config // Node.cfg keeps the policy options of the start-up
	router    *router.Router
	limits    *limiter.Policy
	handlers  *gateway.Policy
	backends  *auth.Backends
	protected *pathutil.Protected
	notices   []string

	routes          collect.Routes                    // countas: names, after those of earlier policies so that their numbers are stable
	upstreamLatency map[string]*stats.LatencyRecorder // by address

	users    atomic.Int64  // requests in flight, plus one while the policy is current
	idle     chan struct{} // closed when users reaches zero
	idleOnce sync.Once
}

func (p *policy) release() {
	if p.users.Add(-1) == 0 {
		p.idleOnce.Do(func() { close(p.idle) })
	}
}

func (p *policy) close() {
	p.router.Close()
	_ = p.backends.Close() // the connections are no longer needed
}

// policyService serves each request with the current policy. Start-up and swap both call compile and then activate.
type policyService struct {
	n       *Node
	current atomic.Pointer[policy]
	retired chan retiredPolicy // received by run
	stopped chan struct{}      // closed when run no longer receives
}

// retiredPolicy notifies run of a swap.
type retiredPolicy struct {
	*policy
	preloaded chan struct{} // closed after the first attempt to preload the caches again
}

func newPolicyService(n *Node) *policyService {
	s := &policyService{n: n, retired: make(chan retiredPolicy), stopped: make(chan struct{})}
	s.current.Store(new(policy)) // the predecessor of the first policy
	return s
}

func (n *Node) policy() *policy { return n.policies.current.Load() }

// acquire returns the current policy, which stays open until the caller releases it.
func (s *policyService) acquire() *policy {
	for {
		p := s.current.Load()
		p.users.Add(1)
		if s.current.Load() == p { // otherwise it may already be closed
			return p
		}
		p.release()
	}
}

// ServeHTTP implements http.Handler.
func (s *policyService) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p := s.acquire()
	defer p.release()
	p.router.ServeHTTP(w, r)
}

// Published implements auth.Rules.
func (s *policyService) Published(r *http.Request) iter.Seq2[string, any] {
	return func(yield func(string, any) bool) {
		p := s.acquire()
		defer p.release()
		p.router.Published(r)(yield)
	}
}

func (s *policyService) compared() configdiff.Config { return s.current.Load().cfg.Compared() }

// compile builds the policy of cfg. It changes nothing that a request or the status can observe.
func (s *policyService) compile(cfg *config.Config) (_ *policy, err error) {
	n := s.n
	previous := s.current.Load()
	p := &policy{cfg: cfg, protected: protectedFiles(cfg), routes: slices.Clone(previous.routes), idle: make(chan struct{})}
	p.handlers, err = n.handlers.Stage(cfg.Gateway)
	if err != nil {
		return nil, err
	}
	p.limits = n.limiter.NewPolicy(cfg.Limits, cfg.Router.TrustedProxies)
	p.backends = n.auth.Stage()
	n.jwt.Stage()

	p.router, err = n.compileRules(p, previous.router)
	if err == nil {
		err = n.completeProtected(p.protected, p.router)
	}
	if err != nil {
		return nil, errors.Join(err, p.backends.Close())
	}
	return p, nil
}

// activate publishes p, which must be the latest result of compile.
func (s *policyService) activate(p *policy) {
	n := s.n
	n.protected.Add(p.protected.Paths()...) // first, because a new static directory may contain a new key
	n.limiter.Activate(p.limits)            // early, because it can wait for a commit
	n.stats.observeRequests(p, s.current.Load())
	n.handlers.Activate(p.handlers)
	n.auth.Activate(p.backends)
	n.jwt.Activate()

	p.users.Add(1)
	s.current.Store(p)
	for _, text := range p.notices {
		n.log.Info("notice", "text", text)
	}
}

// swap replaces the policy of a running node. After an error, nothing has changed. Calls must not overlap.
func (s *policyService) swap(ctx context.Context, cfg *config.Config) error {
	certificates, err := s.n.gateway.StageCertificates(cfg.Gateway) // at start-up, the gateway loads them itself
	if err != nil {
		return err
	}
	p, err := s.compile(cfg)
	if err != nil {
		return err
	}
	s.n.jwt.FetchStaged(ctx)
	if err := ctx.Err(); err != nil { // the new rules may lack their keys
		p.close()
		return err
	}

	old := retiredPolicy{s.current.Load(), make(chan struct{})}
	s.activate(p)
	old.release()

	// The ACME names change first, so that no session with a removed certificate gets a ticket under the new keys.
	s.n.acme.SetNames(cfg.ACME.Names)
	s.n.gateway.ActivateCertificates(certificates)

	select {
	case s.retired <- old:
		<-old.preloaded
	case <-s.stopped:
	}
	return nil
}

// run preloads the caches at start-up and after each swap, and closes each replaced policy after its last request.
func (s *policyService) run(ctx context.Context, ready func()) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	defer close(s.stopped)
	preload := func(attempted func()) context.CancelFunc {
		ctx, cancel := context.WithCancel(ctx)
		wg.Go(func() { _ = s.n.preloadCaches(ctx, attempted) }) // never fails
		return cancel
	}

	stopPreload := preload(ready)
	for {
		select {
		case old := <-s.retired:
			stopPreload()
			preloaded := old.preloaded // the preload must not keep the policy in memory
			stopPreload = preload(func() { close(preloaded) })
			wg.Go(func() { old.closeWhenIdle(ctx) })
		case <-ctx.Done():
			return nil
		}
	}
}

func (p *policy) closeWhenIdle(ctx context.Context) {
	select {
	case <-p.idle:
		lifecycle.RunOrAbandon(ctx, p.close) // a login may be blocked reading a password file
	case <-ctx.Done(): // only `cohort run` swaps, and its process is about to end
	}
}
