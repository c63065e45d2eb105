package cachesvc

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/router"
)

// metricsCache is where the metrics of the cluster are, in the cache group. No ini can name it.
var metricsCache = cache.Spec{Name: "rules/metrics", Items: 10_000, KeySize: router.LongestMetric, BlockSize: 8}

// maxPendingUpdates is how many changes of one metric wait to be told. Additions that follow each other are one.
const maxPendingUpdates = 1024

// numbers is a router.SharedMetrics. As with failed logins requests leave their changes here and wait for nobody, and the
// goroutine of run has them agreed on, each once and those of one metric in their order. Meanwhile the next ones gather.
type SharedMetrics struct {
	group Store // set before anything is served
	log   *slog.Logger
	reads map[string][]byte // ops, by metric
	wake  chan struct{}     // has room for one: something waits

	mu      sync.Mutex
	pending map[string][]metricUpdate
	dropped bool // something was, and the log has it
}

// metricUpdate is one change of a metric.
type metricUpdate struct {
	op router.MetricOp
	n  int64
}

// NewSharedMetrics is nil where no metric is the cluster's.
func NewSharedMetrics(specs []router.MetricSpec, log *slog.Logger) *SharedMetrics {
	s := &SharedMetrics{log: log.With("part", "metrics"), reads: map[string][]byte{}, wake: make(chan struct{}, 1), pending: map[string][]metricUpdate{}}
	for _, spec := range specs {
		if spec.Shared {
			s.reads[spec.Name] = cache.Get(metricsCache.Name, spec.Name)
		}
	}
	if len(s.reads) == 0 {
		return nil
	}
	return s
}

// Value implements router.SharedMetrics. It is what this node's table has.
func (s *SharedMetrics) Value(name string) int64 {
	r, err := s.group.Read(context.Background(), s.reads[name], false)
	if err != nil || r.Code != op.OK {
		return 0
	}
	return r.Num
}

// Change implements router.SharedMetrics.
func (s *SharedMetrics) Change(name string, o router.MetricOp, n int64) {
	if o == router.MetricDec {
		o, n = router.MetricInc, -n
	}
	if !s.enqueue(name, metricUpdate{o, n}) {
		return
	}
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// enqueue says whether there was room. That ends only when there is no quorum for long, and a rule multiplies or sets.
func (s *SharedMetrics) enqueue(name string, update metricUpdate) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	updates := s.pending[name]
	switch last := len(updates) - 1; {
	case update.op == router.MetricSet:
		updates = append(updates[:0], update) // whatever it was before
	case last >= 0 && update.op == router.MetricInc && updates[last].op != router.MetricMul && updates[last].op != router.MetricDiv:
		updates[last].n += update.n
	case len(updates) < maxPendingUpdates:
		updates = append(updates, update)
	default:
		if !s.dropped {
			s.log.Warn("changes of a metric are lost: the cluster has agreed on none for long", "metric", name)
		}
		s.dropped = true
		return false
	}
	s.pending[name] = updates
	return true
}

// run tells the cluster until ctx ends, and then what is left.
func (s *SharedMetrics) Run(ctx context.Context, ready func()) error {
	ready()
	flushCtx, cancel := withGracePeriod(ctx, finalFlushTimeout)
	defer cancel()
	for {
		select {
		case <-s.wake:
		case <-ctx.Done():
			s.flush(flushCtx)
			return nil
		}
		select {
		case <-time.After(batchDelay):
		case <-ctx.Done():
		}
		s.flush(flushCtx)
	}
}

func (s *SharedMetrics) flush(ctx context.Context) {
	s.mu.Lock()
	pending := s.pending
	s.pending, s.dropped = map[string][]metricUpdate{}, false
	s.mu.Unlock()
	var wg sync.WaitGroup
	for name, updates := range pending { // callers who come at once are one entry of the log
		wg.Go(func() {
			for _, update := range updates {
				s.commit(ctx, update.encode(name))
			}
		})
	}
	wg.Wait()
}

// commit has one change applied, once. Without a quorum it waits for one.
func (s *SharedMetrics) commit(ctx context.Context, o []byte) {
	r, err := applyWithDefine(ctx, s.group, metricsCache, o)
	switch {
	case err != nil:
		s.log.Warn("the change of a metric may be lost", "err", err)
	case r.Code != op.OK:
		s.log.Warn("the change of a metric is lost", "why", r.Code)
	}
}

func (c metricUpdate) encode(name string) []byte {
	switch c.op {
	case router.MetricSet:
		return cache.Num(metricsCache.Name, name, c.n, 0)
	case router.MetricMul:
		return cache.Math(metricsCache.Name, name, cache.Mul, c.n, 0)
	case router.MetricDiv:
		return cache.Math(metricsCache.Name, name, cache.Div, c.n, 0)
	}
	return cache.Math(metricsCache.Name, name, cache.Inc, c.n, 0)
}

var _ router.SharedMetrics = (*SharedMetrics)(nil)

// SetGroup sets the store that holds the metrics. Call it before Run and before any request is served.
func (s *SharedMetrics) SetGroup(group Store) { s.group = group }
