package cache

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/cohortd/cohort/router"
)

// get reads the item with the rule's key.
func (a *cacheAccessor) get(r *router.Request) (Item, error) { return a.lookup(r, a.key.Expand(r)) }

// lookup reads an item. An invalid key is reported as a miss.
func (a *cacheAccessor) lookup(r *router.Request, key string) (item Item, err error) {
	err = a.withTimeout(r, func(ctx context.Context) error {
		item, err = a.caches.Get(ctx, a.cache, key, a.fresh)
		return err
	})
	if errors.Is(err, ErrKey) {
		return Item{}, nil
	}
	return item, err
}

// text returns the item's value as a string, with numbers in decimal.
func (i Item) text() string {
	if i.IsNumber {
		return strconv.FormatInt(i.Number, 10)
	}
	return string(i.Bytes)
}

// serve builds cache: and cache-continue:, which respond with a cached item.
func (b *actionBuilders) serve(then router.Verdict) router.ActionBuilder {
	return func(args string, s *router.RuleScope) (router.Action, error) {
		a, keys, err := b.newAccessor(args, s, "content_type", "content_encoding", "mime", "no_offload", "nocl", "no_cl", "no_content_length")
		if errors.Is(err, errNoCache) && len(b.specs) > 0 {
			// Accept an unknown cache, as uWSGI does. This is harmless: the next rule handles the request.
			s.Noticef("%s: %v; every lookup will miss", s.Name, err)
			return func(*router.Request) router.Verdict { return router.Next }, nil
		}
		if err != nil {
			return nil, err
		}

		reply := &itemResponse{types: s.MIMETypes(), contentType: "text/html", encoding: s.ParseTemplate(keys["content_encoding"])}
		if keys["content_type"] != "" {
			reply.contentType = keys["content_type"]
		}

		reply.mime = keys["mime"] != ""
		reply.noLength = keys["nocl"]+keys["no_cl"]+keys["no_content_length"] != ""
		reply.private = !s.InUWSGISection() && isPerUser(keys["key"])
		b.replies[a.cache] = append(b.replies[a.cache], reply)

		s.DeclareCachedResponse()
		anyMethod := s.InUWSGISection() || s.InErrorChain() // an error page replaces the response to any method
		if s.InUWSGISection() && !s.InErrorChain() {
			s.Noticef("%s: as in uWSGI, this rule also answers POST and other methods; move it to a [cohort] section to pass those on", s.Name)
		}

		page := newPageKey(s, a.key)
		return func(r *router.Request) router.Verdict {
			if !anyMethod && !isGetOrHead(r) {
				return router.Next
			}

			name, key := page.expand(r)
			item, err := a.lookup(r, key)
			if err != nil || !item.Found {
				recordMiss(r, missedKey{a.cache, name}, reply.typeOf(name))
			}

			switch {
			case err != nil:
				return a.errorVerdict(r, err)
			case !item.Found:
				return router.Next
			}
			reply.send(r, name, item)
			return then
		}, nil
	}
}

// itemResponse describes the headers with which a cached item is served.
type itemResponse struct {
	types       router.MIMETypes
	contentType string
	encoding    router.Template
	mime        bool // derive the content type from the key's file extension
	noLength    bool
	private     bool // the key has a credential, so caches between the gateway and the client must not store the item
}

// typeOf returns the content type of the item with the given key.
func (i *itemResponse) typeOf(key string) string {
	if i.mime {
		return cmp.Or(i.types.ForFile(key), i.contentType)
	}
	return i.contentType
}

func (i *itemResponse) send(r *router.Request, key string, item Item) {
	body := item.text()
	r.StartResponse(http.StatusOK, "")
	if i.private {
		r.AddHeader("Cache-Control", "private")
	}

	header := r.Header()
	header.Set("Content-Type", i.typeOf(key))
	if encoding := i.encoding.Expand(r); encoding != "" {
		header.Set("Content-Encoding", encoding)
	}

	if item.Expires > 0 {
		header.Set("Expires", time.Now().Add(item.Expires).UTC().Format(http.TimeFormat))
	}
	if !i.noLength {
		header.Set("Content-Length", strconv.Itoa(len(body)))
	}

	r.WriteString(body) // a write error means that the client disconnected
	if i.noLength {
		r.Flush() // otherwise net/http adds a Content-Length
	}
}

// variable builds cachevar:, which copies an item into a request variable. With as_num, a text item is converted to its
// leading number. A miss leaves the variable unchanged.
func (b *actionBuilders) variable(args string, s *router.RuleScope) (router.Action, error) {
	a, keys, err := b.newAccessor(args, s, "var", "num", "as_num")
	if err != nil {
		return nil, err
	}

	name := keys["var"]
	number := keys["num"]+keys["as_num"] != ""
	s.DeclareVar(name)
	if name == "" {
		return nil, errors.New("missing var=")
	}

	return func(r *router.Request) router.Verdict {
		item, err := a.get(r)
		switch {
		case err != nil:
			return a.errorVerdict(r, err)
		case !item.Found:
		case number && !item.IsNumber:
			r.AddVar(name, strconv.FormatInt(router.ParseLeadingInt(item.text()), 10))
		default:
			r.AddVar(name, item.text())
		}
		return router.Next
	}, nil
}

// set builds cacheset:, which adds an item. As in uWSGI, an existing key fails the request; rules that allow something
// only once depend on this.
func (b *actionBuilders) set(args string, s *router.RuleScope) (router.Action, error) {
	a, keys, err := b.newAccessor(args, s, "value", "expires")
	if err != nil {
		return nil, err
	}

	expires, err := parseExpires(keys)
	if err != nil {
		return nil, err
	}

	if _, ok := keys["value"]; !ok {
		return nil, errors.New("missing value=")
	}

	value := s.ParseTemplate(keys["value"])
	return func(r *router.Request) router.Verdict {
		err := a.withTimeout(r, func(ctx context.Context) error {
			return a.caches.Set(ctx, a.cache, a.key.Expand(r), []byte(value.Expand(r)), expires)
		})
		if err != nil {
			return a.errorVerdict(r, err)
		}
		return router.Next
	}, nil
}

// math builds cacheinc:, cachedec:, cachemul: and cachediv:. var=NAME receives the new value, so that a rate limiter
// can increment and test a counter atomically.
func (b *actionBuilders) math(op Operation, amount int64) router.ActionBuilder {
	return func(args string, s *router.RuleScope) (router.Action, error) {
		a, keys, err := b.newAccessor(args, s, "value", "expires", "var")
		if err != nil {
			return nil, err
		}

		expires, err := parseExpires(keys)
		if err != nil {
			return nil, err
		}

		_, given := keys["value"]
		by := s.ParseTemplate(keys["value"])
		name := keys["var"]
		s.DeclareVar(name)

		return func(r *router.Request) router.Verdict {
			n := amount
			if given {
				n = router.ParseLeadingInt(by.Expand(r))
			}

			var result int64
			err := a.withTimeout(r, func(ctx context.Context) (err error) {
				result, err = a.caches.Math(ctx, a.cache, a.key.Expand(r), op, n, expires)
				return err
			})
			if err != nil {
				return a.errorVerdict(r, err)
			}

			if name != "" {
				r.AddVar(name, strconv.FormatInt(result, 10))
			}
			return router.Next
		}, nil
	}
}

func parseExpires(keys map[string]string) (time.Duration, error) {
	text := keys["expires"]
	if text == "" {
		return 0, nil
	}
	d, err := parseDuration(text)
	if err != nil {
		return 0, fmt.Errorf("expires: %w", err)
	}
	return d, nil
}

// inCache builds the incache: condition. With unavailable=open, an unavailable cache counts as a miss.
func (b *actionBuilders) inCache(args string, s *router.RuleScope) (router.Condition, error) {
	a, _, err := b.newAccessor(args, s)
	if err != nil {
		return nil, err
	}
	return func(r *router.Request) (bool, error) {
		item, err := a.get(r)
		if err != nil {
			return false, a.requestError(err)
		}
		return item.Found, nil
	}, nil
}
