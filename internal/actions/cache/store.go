package cache

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"github.com/cohortd/cohort/router"
)

// store is cachestore:, which keeps the body of the answer once all of it was sent. Where it stands among the
// transformations decides what it sees. What cannot be kept is logged; the client has its answer already.
func (m *menu) store(args string, s *router.Scope) (router.Action, error) {
	a, keys, err := m.access(args, s, "gzip", "value", "status", "code", "expires", "content_encoding")
	if err != nil {
		return nil, err
	}
	expires, err := lifetime(keys)
	if err != nil {
		return nil, err
	}
	status, err := storedStatus(keys)
	if err != nil {
		return nil, err
	}
	if keys["gzip"] != "" && keys["content_encoding"] != "" {
		return nil, errors.New("gzip= compresses a plain body, and content_encoding= says that it is none")
	}
	zipped, value := s.Text(keys["gzip"]), s.Text(keys["value"])
	put := func(r *router.Request, key string, body []byte) error {
		// The client has its answer, and may have gone with it.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), cmp.Or(a.wait, deadline))
		defer cancel()
		return a.caches.Update(ctx, a.cache, key, body, expires)
	}
	return func(r *router.Request) router.Verdict {
		// The texts are those of now: the groups are gone when the body is complete.
		key, zippedKey, fixed := a.key.Expand(r), zipped.Expand(r), value.Expand(r)
		coding := r.Coding()
		r.Collect(a.largest, func(body []byte) error {
			if r.Status() != status || len(body) == 0 {
				return nil
			}
			if fixed != "" {
				body = []byte(fixed)
			} else if coding() != keys["content_encoding"] { // cache: would not tell of it
				return nil
			}
			err := put(r, key, body)
			if err == nil && zippedKey != "" {
				err = put(r, zippedKey, Compressed(body))
			}
			if err != nil {
				r.Note(a.told(err))
			}
			return nil
		})
		return router.Next
	}, nil
}

func storedStatus(keys map[string]string) (int, error) {
	text := keys["status"]
	if text == "" {
		text = keys["code"]
	}
	if text == "" {
		return http.StatusOK, nil
	}
	status, err := strconv.Atoi(text)
	if err != nil || status < 200 || status > 999 {
		return 0, fmt.Errorf("status=%s: it is a status, 404", text)
	}
	return status, nil
}

// Compressed is a body as gzip has it.
func Compressed(body []byte) []byte {
	var out bytes.Buffer
	z := gzip.NewWriter(&out)
	z.Write(body) // memory does not fail
	z.Close()
	return out.Bytes()
}

// Check is check-cache: a handler that answers GET and HEAD with the item under the request's URI, and leaves
// the rest to next. Unlike in uWSGI the rules run first, so what they keep out stays out. cache is "" for the
// first one.
func Check(caches Caches, specs []Spec, types router.Types, cache string, next func(*router.Request)) (func(*router.Request), error) {
	m := &menu{caches: caches, specs: specs}
	spec, ok := m.find(cache)
	if !ok {
		return nil, m.nameless(cache)
	}
	a := &access{caches: caches, what: "check-cache", cache: spec.Name, open: true, wait: deadline}
	if spec.Node {
		a.wait = 0
	}
	return func(r *router.Request) {
		if method, _ := r.Var("REQUEST_METHOD"); r.Begun() || method != http.MethodGet && method != http.MethodHead {
			next(r)
			return
		}
		uri, _ := r.Var("REQUEST_URI")
		item, err := a.find(r, uri)
		if err != nil {
			r.Note(a.told(err))
		}
		if err != nil || !item.Found {
			next(r)
			return
		}
		path, _ := r.Var("PATH_INFO")
		p := reply{contentType: "text/html"}
		if t := types.Of(path); t != "" {
			p.contentType = t
		}
		p.send(r, item)
	}, nil
}

// Preset is an item that is in a cache from the start, unless its key is there already: add-cache-item.
type Preset struct {
	Cache string // "" is the first one
	Key   string
	Value string
	Where string // file:line, for messages
}

// Config is what the ini says of caches beside their shapes.
type Config struct {
	Presets []Preset
	Check   *CheckOption // nil: no check-cache
}

// CheckOption is check-cache.
type CheckOption struct {
	Cache string // "" is the first one
	Where string // file:line, for messages
}

// CheckWith reports every mistake in c, with the caches there are.
func (c Config) CheckWith(specs []Spec) error {
	m := &menu{specs: specs}
	var mistakes []error
	for _, p := range c.Presets {
		if _, ok := m.find(p.Cache); !ok {
			mistakes = append(mistakes, fmt.Errorf("%s: add-cache-item: %w", p.Where, m.nameless(p.Cache)))
		}
		if p.Key == "" || p.Value == "" {
			mistakes = append(mistakes, fmt.Errorf("%s: add-cache-item: it needs [CACHE ]KEY=VALUE, and neither may be empty", p.Where))
		}
	}
	if c.Check != nil {
		if _, ok := m.find(c.Check.Cache); !ok {
			mistakes = append(mistakes, fmt.Errorf("%s: check-cache: %w", c.Check.Where, m.nameless(c.Check.Cache)))
		}
	}
	return errors.Join(mistakes...)
}

// Load puts the presets into their caches. It goes on at what the caches refuse, and reports it.
func (c Config) Load(ctx context.Context, caches Caches) error {
	var mistakes []error
	for _, p := range c.Presets {
		err := caches.Set(ctx, p.Cache, p.Key, []byte(p.Value), 0)
		if err != nil && !errors.Is(err, ErrExists) {
			mistakes = append(mistakes, fmt.Errorf("%s: add-cache-item: %w", p.Where, err))
		}
	}
	return errors.Join(mistakes...)
}
