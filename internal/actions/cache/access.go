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

	"github.com/cohortd/cohort/router"
)

// cacheAccessor holds the arguments common to all cache actions: the cache, the key, and how to handle an unavailable
// cache.
type access struct {
	caches Caches
	what   string // action name, for messages
	cache  string
	key    router.Text
	fresh  bool
	open   bool
	wait   time.Duration // 0 means no timeout

	largest int // max value size in bytes
}

// commonKeys are the argument keys that every cache action accepts.
var common = []string{"key", "name", "unavailable", "deadline", "read"}

// newAccessor parses the common arguments. It also returns all arguments, for the action-specific keys in more.
func (m *menu) access(args string, s *router.Scope, more ...string) (*access, map[string]string, error) {
	keys, err := s.Keys(args, append(more, common...)...)
	if err != nil {
		return nil, nil, err
	}
	a := &access{caches: m.caches, what: s.Action, fresh: true, wait: deadline}
	if keys["key"] == "" {
		return nil, nil, errors.New("missing key=")
	}
	a.key = s.Text(keys["key"])
	spec, ok := m.find(keys["name"])
	if !ok {
		return nil, nil, m.nameless(keys["name"])
	}
	a.cache, a.open, a.largest = spec.Name, spec.Open, cmp.Or(spec.Most, 64<<10)
	switch keys["unavailable"] {
	case "":
	case "open":
		a.open = true
	case "closed":
		a.open = false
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
		if a.wait, err = duration(text); err != nil || a.wait == 0 {
			return nil, nil, fmt.Errorf("deadline=%s: expected a duration such as 500ms", text)
		}
	}
	if spec.Node {
		a.wait = 0
	}
	return a, keys, nil
}

func (m *menu) find(name string) (Spec, bool) {
	if name == "" && len(m.specs) > 0 {
		return m.specs[0], true
	}
	i := slices.IndexFunc(m.specs, func(s Spec) bool { return s.Name == name })
	if i < 0 {
		return Spec{}, false
	}
	return m.specs[i], true
}

// errNoCache means that a rule refers to a cache that is not defined.
var errNoCache = errors.New("unknown cache")

func (m *menu) nameless(name string) error {
	switch {
	case strings.Contains(name, "@"):
		return fmt.Errorf("%w %q: caches on remote servers are not supported; use the cluster option to replicate caches to every node", errNoCache, name)
	case len(m.specs) == 0:
		return fmt.Errorf("%w: define one with cache2 = name=NAME,items=1000", errNoCache)
	}
	names := make([]string, len(m.specs))
	for i, spec := range m.specs {
		names[i] = spec.Name
	}
	return fmt.Errorf("%w %q (defined: %s)", errNoCache, name, strings.Join(names, ", "))
}

// parseDuration parses a number of seconds or a duration with a unit.
func duration(text string) (time.Duration, error) {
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
func (a *access) ask(r *router.Request, call func(context.Context) error) error {
	if a.wait == 0 {
		return call(r.Context())
	}
	ctx, cancel := context.WithTimeout(r.Context(), a.wait)
	defer cancel()
	return call(ctx)
}

// requestError converts a cache error to the error that fails the request. It returns nil if the error is temporary and
// the rule fails open.
func (a *access) failed(err error) error {
	err = a.told(err)
	for _, lasting := range []error{ErrExists, ErrKey, ErrValue, ErrNotNumber} {
		if errors.Is(err, lasting) {
			return err
		}
	}
	if a.open {
		return nil
	}
	return &router.Error{Status: 503, RetryAfter: retryAfter, Err: err}
}

// wrapError adds the action and cache names to err.
func (a *access) told(err error) error { return fmt.Errorf("%s: cache %s: %w", a.what, a.cache, err) }

// errorVerdict returns an action's verdict after a cache error: it fails the request unless the rule fails open.
func (a *access) after(r *router.Request, err error) router.Verdict {
	if err = a.failed(err); err != nil {
		return r.Fail(err)
	}
	return router.Next
}
