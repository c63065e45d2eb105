// Package cachesvc is a node's client of the cache state machine. [Service] serves the configured caches to routing rules
// and to the admin API. The other types keep cluster-wide state in internal caches: failed logins, Kerberos replay
// detection, shared metrics and touch counts. The names of internal caches contain a slash, which configured names cannot.
package cachesvc

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/cachefsm/op"
	routercache "github.com/cohortd/cohort/internal/actions/cache"
	"github.com/cohortd/cohort/internal/clock"
)

// store is one place caches live in: the cache group, or this node's own memory.
type Store interface {
	Do(ctx context.Context, op []byte) (op.Result, error)
	Read(ctx context.Context, op []byte, linearizable bool) (op.Result, error)
}

// caches sends each operation to where its cache lives, and turns codes into the errors of those who ask.
type Service struct {
	specs  []cache.Spec              // the first is the default
	usage  map[string]*usageCounters // by name
	warned map[cache.Spec]bool       // of which compare has warned
	local  *cachefsm.Local
	group  Store // set before anything is served
	log    *slog.Logger
}

// usageCounters counts what this node has asked of a cache.
type usageCounters struct {
	hits, misses, full, changes atomic.Uint64
	changed                     atomic.Int64 // Unix nanoseconds; 0: never
}

func New(specs []cache.Spec, c clock.Clock, log *slog.Logger) *Service {
	k := &Service{specs: specs, usage: map[string]*usageCounters{}, warned: map[cache.Spec]bool{}, local: cachefsm.NewLocal(cache.New(), c), log: log}
	for _, s := range specs {
		k.usage[s.Name] = new(usageCounters)
	}
	return k
}

// read is a read that is counted.
func (c *Service) read(ctx context.Context, s Store, name, key string, linearizable bool) (op.Result, error) {
	r, err := s.Read(ctx, cache.Get(name, key), linearizable)
	switch {
	case err != nil:
	case r.Code == op.OK:
		c.usage[name].hits.Add(1)
	case r.Code == op.NotFound:
		c.usage[name].misses.Add(1)
	}
	return r, err
}

// write is a change that is counted.
func (c *Service) write(ctx context.Context, s Store, name string, o []byte) (op.Result, error) {
	r, err := s.Do(ctx, o)
	switch t := c.usage[name]; {
	case err != nil:
	case r.Code == op.OK:
		t.changes.Add(1)
		t.changed.Store(time.Now().UnixNano())
	case r.Code == op.Full:
		t.full.Add(1)
	}
	return r, err
}

// run defines the replicated caches, again and again until the cluster has agreed. After that it only looks: who starts last has
// the last word, and all others should know.
func (c *Service) Run(ctx context.Context, ready func()) error {
	for _, s := range c.specs {
		if s.Node {
			if _, err := c.local.Do(ctx, cache.Define(s)); err != nil {
				return fmt.Errorf("define cache %s: %w", s.Name, err)
			}
		}
	}
	// The gateway waits a moment for the cluster, so that a node that joins one answers from its first
	// request on. Without a quorum it starts all the same, and says 503.
	timeout := time.NewTimer(5 * time.Second)
	defer timeout.Stop()
	defined := make(chan struct{})
	go func() {
		defer close(defined)
		c.defineReplicated(ctx)
	}()
	select {
	case <-defined:
	case <-timeout.C:
		c.log.Warn("no quorum yet: requests that need a cache are answered 503 until there is one")
	case <-ctx.Done():
	}
	ready()
	<-defined
	for tick := time.NewTicker(time.Minute); ; {
		select {
		case <-tick.C:
			c.warnOnSpecMismatch(ctx)
		case <-ctx.Done():
			tick.Stop()
			return nil
		}
	}
}

// warnOnSpecMismatch warns of caches that another node's ini has made anew with other sizes.
func (c *Service) warnOnSpecMismatch(ctx context.Context) {
	r, err := c.group.Read(ctx, cache.List(), false)
	all, ok := cache.ParseList(r.Bytes)
	if err != nil || !ok {
		return
	}
	for _, s := range c.specs {
		s = s.Clamped()
		i := slices.IndexFunc(all, func(i cache.Info) bool { return i.Spec.Name == s.Name })
		if s.Node || i < 0 {
			continue
		}
		now := all[i].Spec
		if same := now.Items == s.Items && now.BlockSize == s.BlockSize && now.KeySize == s.KeySize; same || c.warned[now] {
			continue
		}
		c.warned[now] = true
		c.log.Warn("a cache is not as this node's ini has it, but as another one's: make them the same", "cache", s.Name,
			"items", now.Items, "blocksize", now.BlockSize, "keysize", now.KeySize, "here", fmt.Sprintf("%d %d %d", s.Items, s.BlockSize, s.KeySize))
	}
}

func (c *Service) defineReplicated(ctx context.Context) {
	for _, s := range c.specs {
		for !s.Node && ctx.Err() == nil {
			attempt, cancel := context.WithTimeout(ctx, 2*time.Second)
			r, err := c.group.Do(attempt, cache.Define(s))
			cancel()
			if err != nil {
				pause(ctx)
				continue
			}
			if r.Code != op.OK {
				c.log.Error("cache refused", "cache", s.Name, "why", r.Code)
			}
			break
		}
	}
}

// find gives the store and the name of a cache; "" names the first one.
func (c *Service) find(name string) (Store, string, bool) {
	for _, s := range c.specs {
		if s.Name == name || name == "" {
			if s.Node {
				return c.local, s.Name, true
			}
			return c.group, s.Name, true
		}
	}
	return nil, name, false
}

// Get reads an item for a rule.
func (c *Service) Get(ctx context.Context, name, key string, linearizable bool) (routercache.Item, error) {
	s, name, ok := c.find(name)
	if !ok {
		return routercache.Item{}, nil
	}
	r, err := c.read(ctx, s, name, key, linearizable)
	if err := ruleError(r, err); err != nil {
		return routercache.Item{}, err
	}
	if r.Code == op.NotFound {
		return routercache.Item{}, nil
	}
	return routercache.Item{Found: true, IsNumber: r.IsNum, Number: r.Num, Bytes: r.Bytes, Expires: r.Left}, nil
}

// Set adds an item for a rule.
func (c *Service) Set(ctx context.Context, name, key string, value []byte, expires time.Duration) error {
	s, name, ok := c.find(name)
	if !ok {
		return fmt.Errorf("no cache %q", name)
	}
	return ruleError(c.write(ctx, s, name, cache.Set(name, key, value, expires)))
}

// Update stores an item for a rule, whatever is there.
func (c *Service) Update(ctx context.Context, name, key string, value []byte, expires time.Duration) error {
	s, name, ok := c.find(name)
	if !ok {
		return fmt.Errorf("no cache %q", name)
	}
	return ruleError(c.write(ctx, s, name, cache.Update(name, key, value, expires)))
}

// Math changes a number for a rule.
func (c *Service) Math(ctx context.Context, name, key string, kind routercache.Operation, amount int64, expires time.Duration) (int64, error) {
	s, name, ok := c.find(name)
	if !ok {
		return 0, fmt.Errorf("no cache %q", name)
	}
	kinds := [...]cache.Kind{routercache.Add: cache.Inc, routercache.Subtract: cache.Dec, routercache.Multiply: cache.Mul, routercache.Divide: cache.Div}
	r, err := c.write(ctx, s, name, cache.Math(name, key, kinds[kind], amount, expires))
	return r.Num, ruleError(r, err)
}

// ruleError says what an operation came to in the words of the rules.
func ruleError(r op.Result, err error) error {
	if err != nil {
		return err
	}
	switch r.Code {
	case op.OK, op.NotFound:
		return nil
	case op.Exists:
		return routercache.ErrExists
	case op.TooLong:
		return routercache.ErrKey
	case op.TooBig:
		return routercache.ErrValue
	case op.NotNumber:
		return routercache.ErrNotNumber
	case op.Full:
		return routercache.ErrFull
	}
	return fmt.Errorf("the cache answered code %d", r.Code) // not defined yet, most likely: asking again may help
}

// Do does one operation for the API.
func (c *Service) Do(ctx context.Context, req api.CacheRequest) (api.CacheAnswer, error) {
	s, name, ok := c.find(req.Cache)
	if !ok {
		if req.Verb == "clear" && name != "" && !strings.HasPrefix(name, authCachePrefix) { // it may have left the ini: its items stay
			if r, err := c.group.Do(ctx, cache.Clear(name)); err != nil || r.Code == op.OK {
				return api.CacheAnswer{Found: err == nil}, apiError(err)
			}
		}
		if name == "" {
			return api.CacheAnswer{}, &api.Error{Kind: api.NotFound, Text: "this node has no cache: add one to its ini, cache2 = name=NAME,items=1000"}
		}
		return api.CacheAnswer{}, &api.Error{Kind: api.NotFound, Text: fmt.Sprintf("no cache %q in this node's ini", name)}
	}
	var r op.Result
	var err error
	switch req.Verb {
	case "get", "exists":
		r, err = c.read(ctx, s, name, req.Key, !req.Local)
	default:
		var o []byte
		if o, err = encodeRequest(name, req); err == nil {
			r, err = c.write(ctx, s, name, o)
		}
	}
	if err != nil {
		return api.CacheAnswer{}, apiError(err)
	}
	return toResponse(req, r)
}

func encodeRequest(name string, req api.CacheRequest) ([]byte, error) {
	amount := func(fallback int64) int64 {
		if req.Amount != nil {
			return *req.Amount
		}
		return fallback
	}
	switch req.Verb {
	case "set":
		return cache.Set(name, req.Key, req.Value, req.Expires), nil
	case "update":
		return cache.Update(name, req.Key, req.Value, req.Expires), nil
	case "del":
		return cache.Del(name, req.Key), nil
	case "clear":
		return cache.Clear(name), nil
	case "num":
		return cache.Num(name, req.Key, amount(0), req.Expires), nil
	case "inc":
		return cache.Math(name, req.Key, cache.Inc, amount(1), req.Expires), nil
	case "dec":
		return cache.Math(name, req.Key, cache.Dec, amount(1), req.Expires), nil
	case "mul":
		return cache.Math(name, req.Key, cache.Mul, amount(2), req.Expires), nil
	case "div":
		return cache.Math(name, req.Key, cache.Div, amount(2), req.Expires), nil
	}
	return nil, &api.Error{Kind: api.BadRequest, Text: fmt.Sprintf("no cache operation %q: get, set, update, del, exists, clear, num, inc, dec, mul and div exist", req.Verb)}
}

func toResponse(req api.CacheRequest, r op.Result) (api.CacheAnswer, error) {
	fail := func(kind api.Kind, text string, args ...any) (api.CacheAnswer, error) {
		return api.CacheAnswer{}, &api.Error{Kind: kind, Text: fmt.Sprintf(text, args...)}
	}
	switch r.Code {
	case op.OK:
	case op.NotFound:
		if req.Verb == "del" {
			return fail(api.NotFound, "no item %q", req.Key)
		}
		return api.CacheAnswer{}, nil
	case op.Exists:
		return fail(api.Conflict, "%q is there already; update overwrites", req.Key)
	case op.TooLong:
		return fail(api.BadRequest, "the key is empty or longer than the cache's keysize")
	case op.TooBig:
		return fail(api.BadRequest, "the value is empty or longer than the cache's blocksize")
	case op.Full:
		return fail(api.Conflict, "the cache is full: raise items= in its cache2 line")
	case op.NotNumber:
		return fail(api.Conflict, "%q holds bytes, not a number", req.Key)
	case op.NoCache:
		return fail(api.NoQuorum, "the cluster has not agreed on this cache yet; try again in a moment")
	default:
		return fail(api.Failed, "the cache answered code %d", r.Code)
	}
	a := api.CacheAnswer{Found: true}
	switch req.Verb {
	case "get", "exists":
		a.Value = r.Bytes
		if r.IsNum {
			a.Number = &r.Num
		}
	case "num", "inc", "dec", "mul", "div":
		a.Number = &r.Num
	}
	return a, nil
}

// apiError says in the API's words why a group did not answer.
func apiError(err error) error {
	var apiErr *api.Error
	switch {
	case errors.As(err, &apiErr):
		return apiErr
	case errors.Is(err, cachefsm.ErrUnknown): // first: an error can be both
		return &api.Error{Kind: api.NoQuorum, Text: "the quorum was lost while this was under way: it may or may not have happened"}
	case errors.Is(err, cachefsm.ErrNoLeader), errors.Is(err, context.DeadlineExceeded):
		return &api.Error{Kind: api.NoQuorum, Text: "no quorum: more than half of the voters must run and reach each other (cohort members shows them)"}
	}
	return err
}

// StateMachine is the table of the cache group: caches, and the locks of shares.
func StateMachine(items *cache.Table, locks *davlock.Table) cachefsm.Table {
	return cachefsm.Join(items, davlock.FirstKind, locks)
}

// cacheSpecs are the caches in the words of the rules.
func (c *Service) RuleSpecs() (specs []routercache.Spec) {
	for _, s := range c.specs {
		specs = append(specs, routercache.Spec{Name: s.Name, Open: s.Open, Node: s.Node, Most: s.BlockSize})
	}
	return specs
}

// fillCaches puts into the caches what the ini wants in them from the start. Requests wait for the first try;
// what the cluster cannot do then it is asked for again, until it can.
func (c *Service) Preload(ctx context.Context, ready func(), load func(context.Context) error) error {
	ready = sync.OnceFunc(ready)
	for wait := 100 * time.Millisecond; ; wait = min(2*wait, 5*time.Second) {
		attempt, cancel := context.WithTimeout(ctx, 2*time.Second)
		err := load(attempt)
		cancel()
		ready()
		if err == nil || ctx.Err() != nil {
			break
		}
		if errors.Is(err, routercache.ErrKey) || errors.Is(err, routercache.ErrValue) || errors.Is(err, routercache.ErrFull) {
			c.log.Warn("items not put into their caches", "err", err)
			break
		}
		c.log.Debug("items not in their caches yet", "err", err)
		select {
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
	<-ctx.Done()
	return nil
}

// cacheInfos are the caches that this node's own tables hold, each with its scope: a moment behind, and never waiting for
// anybody.
func (c *Service) Infos() map[cache.Info]string {
	out := map[cache.Info]string{}
	for scope, table := range map[string]Store{"cluster": c.group, "node": c.local} {
		r, err := table.Read(context.Background(), cache.List(), false)
		infos, ok := cache.ParseList(r.Bytes)
		if err != nil || !ok {
			continue
		}
		for _, i := range infos {
			if strings.Contains(i.Spec.Name, "/") {
				continue // it is one of ours, which no ini can name
			}
			out[i] = scope
		}
	}
	return out
}

// applyWithDefine has an op applied to a cache that no ini can name, which the first one makes.
func applyWithDefine(ctx context.Context, group Store, spec cache.Spec, o []byte) (op.Result, error) {
	r, err := group.Do(ctx, o)
	if err != nil || r.Code != op.NoCache { // which changes nothing
		return r, err
	}
	if _, err = group.Do(ctx, cache.Define(spec)); err != nil {
		return r, err
	}
	return group.Do(ctx, o)
}

// pause waits briefly between two attempts, or until ctx is done.
func pause(ctx context.Context) {
	select {
	case <-time.After(50 * time.Millisecond):
	case <-ctx.Done():
	}
}

// SetGroup sets the store of the replicated caches. Call it before Run and before any cache operation.
func (c *Service) SetGroup(group Store) { c.group = group }

// Usage counts the operations that this node has made on one cache since it started.
type Usage struct {
	Hits, Misses uint64
	Full         uint64    // writes that were refused because the cache was full
	Changes      uint64    // successful writes
	Changed      time.Time // time of the last successful write; zero if there was none
}

// Usage returns the counters of the named cache. They are zero for a cache that only other nodes have configured.
func (c *Service) Usage(name string) (u Usage) {
	t := c.usage[name]
	if t == nil {
		return u
	}
	u = Usage{Hits: t.hits.Load(), Misses: t.misses.Load(), Full: t.full.Load(), Changes: t.changes.Load()}
	if changed := t.changed.Load(); changed != 0 {
		u.Changed = time.Unix(0, changed)
	}
	return u
}
