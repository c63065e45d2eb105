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
	"time"

	"github.com/cohortd/cohort/internal/gateway/httpmsg"
	"github.com/cohortd/cohort/internal/gateway/pathutil"
	"github.com/cohortd/cohort/router"
)

// store builds cachestore:, which stores the body and the security headers of a response after it has been sent
// completely. It sees the body as transformed by the filters added before it. A storage error is only logged, because
// the client already has its response.
func (b *actionBuilders) store(args string, s *router.RuleScope) (router.Action, error) {
	a, keys, err := b.newAccessor(args, s, "gzip", "value", "status", "code", "expires", "content_encoding")
	if err != nil {
		return nil, err
	}

	expires, err := parseExpires(keys)
	if err != nil {
		return nil, err
	}

	status, err := storedStatus(keys)
	if err != nil {
		return nil, err
	}

	if keys["gzip"] != "" && keys["content_encoding"] != "" {
		return nil, errors.New("gzip= and content_encoding= cannot be combined: gzip= requires an unencoded body")
	}
	spec, _ := b.find(a.cache)
	if !spec.Local {
		s.Noticef("%s: cache %s is replicated, so stored pages survive a restart, unlike in uWSGI; "+
			"add scope=node to its cache2 option to start with an empty cache", s.Name, a.cache)
	}

	keyVars := wholeVariables(keys["key"])
	zippedVars := wholeVariables(keys["gzip"])
	page := newPageKey(s, a.key)
	zipped := newPageKey(s, s.ParseTemplate(keys["gzip"]))
	value := s.ParseTemplate(keys["value"])

	storesPages := keys["value"] == "" && !s.InErrorChain()
	if storesPages {
		noticeSharing(s, keys)
		s.DeclareStoredPage(a.cache, keys["key"], page.template)
	}
	if storesPages && keys["gzip"] != "" {
		s.DeclareStoredPage(a.cache, keys["gzip"], zipped.template)
	}

	sharing := &sharingCheck{
		builders:      b,
		cache:         a.cache,
		where:         s.Where(),
		replicated:    !spec.Local,
		checksKeys:    storesPages && !s.InUWSGISection(),
		followsMaxAge: keys["expires"] == "",
	}
	put := func(r *router.Request, key string, body, headers []byte, lifetime time.Duration) error {
		// The client may disconnect as soon as it has the response, so ignore cancellation.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), cmp.Or(a.timeout, defaultTimeout))
		defer cancel()
		return a.putPage(ctx, key, body, headers, lifetime)
	}

	return func(r *router.Request) router.Verdict {
		// Expand the templates now: the capture groups are gone by the time the body is complete.
		name, key := page.expand(r)
		zippedName, zippedKey := zipped.expand(r)
		fixed := value.Expand(r)
		expanded := []expandedKey{newExpandedKey(r, name, keyVars)}
		if zippedKey != "" {
			expanded = append(expanded, newExpandedKey(r, zippedName, zippedVars))
		}

		header := r.TrackHeader()
		r.CaptureBody(a.maxValueBytes, func(body []byte) error {
			if r.Status() != status || len(body) == 0 {
				return nil
			}

			var headers []byte
			lifetime := expires
			switch {
			case fixed != "":
				body = []byte(fixed)
			case header().Get("Content-Encoding") != keys["content_encoding"]: // cache: would send the wrong encoding
				return nil
			case !sharing.allows(r, header(), expanded):
				return nil
			default:
				headers = encodeHeaders(header())
				if sharing.followsMaxAge {
					lifetime, _ = httpmsg.RemainingAge(header())
				}
			}

			err := put(r, key, body, headers, lifetime)
			if err == nil && zippedKey != "" {
				err = put(r, zippedKey, Gzip(body), headers, lifetime)
			}
			if err != nil {
				r.LogError(a.wrapError(err))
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
		return 0, fmt.Errorf("status=%s: expected an HTTP status such as 404", text)
	}
	return status, nil
}

// Gzip returns body compressed with gzip.
func Gzip(body []byte) []byte {
	var out bytes.Buffer
	z := gzip.NewWriter(&out)
	z.Write(body) // writing to a bytes.Buffer cannot fail
	z.Close()
	return out.Bytes()
}

// NewHandler implements check-cache. The handler serves GET and HEAD requests from the item whose key is the request
// URI, and passes all other requests to next. Unlike in uWSGI, the routing rules run first, so their access
// restrictions apply. An empty cache name selects the first cache.
func NewHandler(caches Backend, specs []Spec, types router.MIMETypes, cache string, next func(*router.Request)) (func(*router.Request), error) {
	builders := &actionBuilders{caches: caches, specs: specs}
	spec, ok := builders.find(cache)
	if !ok {
		return nil, builders.unknownCacheError(cache)
	}

	a := &cacheAccessor{caches: caches, action: "check-cache", cache: spec.Name, failOpen: true, timeout: defaultTimeout}
	if spec.Local {
		a.timeout = 0
	}

	reply := &itemResponse{types: types, contentType: "text/html", mime: true}
	return func(r *router.Request) {
		if r.BodyStarted() || !isGetOrHead(r) {
			next(r)
			return
		}

		uri, _ := r.Var("REQUEST_URI")
		item, err := a.lookup(r, uri+r.InternalRedirect()) // see pageKey
		if err != nil {
			r.LogError(a.wrapError(err))
		}

		path, _ := r.Var("PATH_INFO")
		if err != nil || !item.Found {
			recordMiss(r, missedKey{cache: a.cache}, reply.typeOf(path))
			next(r)
			return
		}
		reply.send(r, path, item)
	}, nil
}

// Preset is an item that add-cache-item or load-file-in-cache stores at startup.
type Preset struct {
	File  bool   // set by load-file-in-cache, which replaces an existing item; add-cache-item keeps it
	Cache string // empty means the first cache
	Key   string
	Value string
	Where string // file:line, for messages

	Origin *pathutil.Origin // the file that supplied Value; nil for add-cache-item
}

// wrapError adds the position and the option of p to err.
func (p Preset) wrapError(err error) error {
	if p.File {
		return fmt.Errorf("%s: load-file-in-cache: %w", p.Where, err)
	}
	return fmt.Errorf("%s: add-cache-item: %w", p.Where, err)
}

// Config holds the add-cache-item, load-file-in-cache and check-cache options.
type Config struct {
	Presets []Preset
	Check   *CheckOption // nil if check-cache is not set
}

// CheckOption is the value of the check-cache option.
type CheckOption struct {
	Cache string // empty means the first cache
	Where string // file:line, for messages
}

// Validate checks c against the configured caches and returns all errors, joined.
func (c Config) Validate(specs []Spec) error {
	builders := &actionBuilders{specs: specs}
	var errs []error
	for _, p := range c.Presets {
		if _, ok := builders.find(p.Cache); !ok {
			errs = append(errs, p.wrapError(builders.unknownCacheError(p.Cache)))
		}
		if p.Key == "" || p.Value == "" {
			errs = append(errs, fmt.Errorf("%s: add-cache-item: expected [CACHE ]KEY=VALUE with a non-empty key and value", p.Where))
		}
	}

	if c.Check != nil {
		if _, ok := builders.find(c.Check.Cache); !ok {
			errs = append(errs, fmt.Errorf("%s: check-cache: %w", c.Check.Where, builders.unknownCacheError(c.Check.Cache)))
		}
	}
	return errors.Join(errs...)
}

// CheckOrigins returns an error if a preset was read from a protected file.
func (c Config) CheckOrigins(protected *pathutil.Protected) error {
	for _, p := range c.Presets {
		if err := protected.Check(p.Origin); err != nil {
			return p.wrapError(err)
		}
	}
	return nil
}

// Load adds the presets to their caches. It continues after an error and returns all errors, joined.
func (c Config) Load(ctx context.Context, caches Backend) error {
	var errs []error
	for _, p := range c.Presets {
		store := caches.Set
		if p.File {
			store = caches.Update
		}
		err := store(ctx, p.Cache, p.Key, []byte(p.Value), 0)
		if err != nil && !errors.Is(err, ErrExists) {
			errs = append(errs, p.wrapError(err))
		}
	}
	return errors.Join(errs...)
}
