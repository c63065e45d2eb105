package cache

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/router"
)

// cacheAccessor holds the arguments common to all cache actions: the cache, the key, and how to handle an unavailable
// cache.
type cacheAccessor struct {
	caches   Backend
	action   string // action name, for messages
	cache    string
	key      router.Template
	fresh    bool
	failOpen bool
	timeout  time.Duration // 0 means no timeout

	maxValueBytes int // max value size in bytes
}

// commonKeys are the argument keys that every cache action accepts.
var commonKeys = []string{"key", "name", "unavailable", "deadline", "read"}

// newAccessor parses the common arguments. It also returns all arguments, for the action-specific keys in more.
func (b *actionBuilders) newAccessor(args string, s *router.RuleScope, more ...string) (*cacheAccessor, map[string]string, error) {
	keys, err := s.ParseArgs(args, append(more, commonKeys...)...)
	if err != nil {
		return nil, nil, err
	}

	a := &cacheAccessor{caches: b.caches, action: s.Name, fresh: true, timeout: defaultTimeout}
	if keys["key"] == "" {
		return nil, nil, errors.New("missing key=")
	}

	a.key = s.ParseTemplate(keys["key"])
	spec, ok := b.find(keys["name"])
	if !ok {
		return nil, nil, b.unknownCacheError(keys["name"])
	}

	a.cache = spec.Name
	a.failOpen = spec.FailOpen
	a.maxValueBytes = cmp.Or(spec.MaxValueBytes, 64<<10)
	switch keys["unavailable"] {
	case "":
	case "open":
		a.failOpen = true
	case "closed":
		a.failOpen = false
	default:
		return nil, nil, fmt.Errorf("unavailable=%s: expected open or closed", keys["unavailable"])
	}

	switch keys["read"] {
	case "", "fresh":
	case "local":
		a.fresh = false
	default:
		return nil, nil, fmt.Errorf("read=%s: expected fresh or local", keys["read"])
	}

	if text := keys["deadline"]; text != "" {
		a.timeout, err = parseDuration(text)
		if err != nil || a.timeout == 0 {
			return nil, nil, fmt.Errorf("deadline=%s: expected a duration such as 500ms", text)
		}
	}

	if spec.Local {
		a.timeout = 0
	}
	return a, keys, nil
}

func (b *actionBuilders) find(name string) (Spec, bool) {
	if name == "" && len(b.specs) > 0 {
		return b.specs[0], true
	}
	i := slices.IndexFunc(b.specs, func(s Spec) bool { return s.Name == name })
	if i < 0 {
		return Spec{}, false
	}
	return b.specs[i], true
}

// errNoCache means that a rule refers to a cache that is not defined.
var errNoCache = errors.New("unknown cache")

func (b *actionBuilders) unknownCacheError(name string) error {
	switch {
	case strings.Contains(name, "@"):
		return fmt.Errorf("%w %q: caches on remote servers are not supported; use the cluster option to replicate caches to every node",
			errNoCache, name)
	case len(b.specs) == 0:
		return fmt.Errorf("%w: define one with cache2 = name=NAME,items=1000", errNoCache)
	}
	names := make([]string, len(b.specs))
	for i, spec := range b.specs {
		names[i] = spec.Name
	}
	return fmt.Errorf("%w %q (defined: %s)", errNoCache, name, strings.Join(names, ", "))
}

// parseDuration parses a number of seconds or a duration with a unit.
func parseDuration(text string) (time.Duration, error) {
	if seconds, err := strconv.ParseUint(text, 10, 31); err == nil {
		return time.Duration(seconds) * time.Second, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d < 0 {
		return 0, fmt.Errorf("%q is not a valid duration: expected seconds or a value such as 500ms", text)
	}
	return d, nil
}

// withTimeout calls the cache with the rule's timeout, or with the request's context if there is none.
func (a *cacheAccessor) withTimeout(r *router.Request, call func(context.Context) error) error {
	if a.timeout == 0 {
		return call(r.Context())
	}
	ctx, cancel := context.WithTimeout(r.Context(), a.timeout)
	defer cancel()
	return call(ctx)
}

// requestError converts a cache error to the error that fails the request. It returns nil if the error is temporary and
// the rule fails open.
func (a *cacheAccessor) requestError(err error) error {
	err = a.wrapError(err)
	for _, permanent := range []error{ErrExists, ErrKey, ErrValue, ErrNotNumber} {
		if errors.Is(err, permanent) {
			return err
		}
	}
	if a.failOpen {
		return nil
	}
	return &router.StatusError{Status: 503, RetryAfter: retryAfter, Err: err}
}

// wrapError adds the action and cache names to err, and puts a lack of quorum into the operator's terms.
func (a *cacheAccessor) wrapError(err error) error {
	return fmt.Errorf("%s: cache %s: %w", a.action, a.cache, host.QuorumError(err))
}

// errorVerdict returns an action's verdict after a cache error: it fails the request unless the rule fails open.
func (a *cacheAccessor) errorVerdict(r *router.Request, err error) router.Verdict {
	if err = a.requestError(err); err != nil {
		return r.Fail(err)
	}
	return router.Next
}
