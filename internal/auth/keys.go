package auth

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/suggest"
	"github.com/cohortd/cohort/router"
)

// Common is how a back end wants to be asked, whatever it is. A back end embeds one; the zero Common
// remembers nothing and shares no answer between requests, as single-use tokens need it.
type Common struct {
	Cache          time.Duration // an Accept is remembered so long; 0: asked each time
	NegativeCache  time.Duration // a Reject or Forbidden is, while Cache is not 0; 0: asked each time
	Cookie         time.Duration // so long a client may come again by a cookie, until Result.Until at most; Vars are not kept. 0: it shows credentials each time
	StaleIfError   time.Duration // so long beyond Cache an Accept counts while the back end is Unavailable; at most 300 s
	Timeout        time.Duration // of one answer, waiting for a turn included; 0: as long as the request lives
	ThrottleOff    bool          // failed logins are not counted, and none is turned away
	StripHeader    bool          // the Authorization header is taken from a request that is let in
	CachePerClient bool          // an answer counts only for the address that it was given for: the back end is told of it
	PanicRejects   bool          // a panic of the back end is a Reject: it only reads what the client sent

	MaxConcurrent int // calls at once; 0: any number
	MaxQueued     int // calls that wait for a slot; one more is Unavailable at once
}

// What ParseBackendOptions gives where the rule says nothing.
const (
	DefaultCache         = 60 * time.Second
	DefaultNegativeCache = 3 * time.Second
	DefaultTimeout       = 5 * time.Second
	DefaultMaxConcurrent = 256
	DefaultMaxQueued     = 16384

	maxStaleIfError = 300 * time.Second
)

func (c Common) backendOptions() Common { return c }

// commonKeys are what ParseBackendOptions reads.
var commonKeys = []string{"cache", "negative", "stale_if_error", "timeout", "throttle", "strip"}

// ParseKeyValues reads KEY=VALUE items that sep separates; a backslash takes the next byte as it is. A key that is
// neither among known nor one of Common's, or that comes twice, is a mistake: a misspelt bound is none.
func ParseKeyValues(args string, sep byte, known ...string) (map[string]string, error) {
	keys := map[string]string{}
	known = append(slices.Clone(known), commonKeys...)
	for _, item := range router.Items(args, sep) {
		if strings.TrimSpace(item) == "" {
			continue
		}
		key, value, ok := strings.Cut(item, "=")
		key = strings.TrimSpace(key)
		_, duplicate := keys[key]
		switch {
		case !ok:
			return nil, fmt.Errorf("%q has no =: it needs KEY=VALUE", truncateItem(item))
		case !slices.Contains(known, key):
			return nil, unknownKeyError(key, known)
		case duplicate:
			return nil, fmt.Errorf("%s= is there twice", key)
		}
		keys[key] = value
	}
	return keys, nil
}

// truncateItem is an item for a message: what has no key may be half a password.
func truncateItem(item string) string {
	if len(item) > 3 {
		return item[:3] + "..."
	}
	return item
}

func unknownKeyError(key string, known []string) error {
	if near, ok := suggest.Nearest(key, known, 2); ok {
		return fmt.Errorf("there is no key %s=; did you mean %s=?", key, near)
	}
	return fmt.Errorf("there is no key %s=; the keys are %s=", key, strings.Join(known, "= "))
}

// ParseBackendOptions reads the keys that every back end has, with the defaults of a server across the network.
func ParseBackendOptions(keys map[string]string) (Common, error) {
	c := Common{Cache: DefaultCache, NegativeCache: DefaultNegativeCache, Timeout: DefaultTimeout, MaxConcurrent: DefaultMaxConcurrent, MaxQueued: DefaultMaxQueued}
	err := errors.Join(
		ParseDurationOption(keys, "cache", &c.Cache),
		ParseDurationOption(keys, "negative", &c.NegativeCache),
		ParseDurationOption(keys, "stale_if_error", &c.StaleIfError),
		ParseDurationOption(keys, "timeout", &c.Timeout),
		ParseBoolOption(keys, "strip", &c.StripHeader),
	)
	throttled := true
	err = errors.Join(err, ParseBoolOption(keys, "throttle", &throttled))
	c.ThrottleOff = !throttled
	switch {
	case err != nil:
		return c, err
	case c.Timeout == 0:
		return c, errors.New("timeout=0: it is a number of seconds above 0")
	case c.StaleIfError > maxStaleIfError:
		return c, fmt.Errorf("stale_if_error=%s: it is at most %d seconds", keys["stale_if_error"], maxStaleIfError/time.Second)
	case c.StaleIfError > 0 && c.Cache == 0:
		return c, errors.New("stale_if_error= has nothing to give while cache=0")
	}
	return c, nil
}

// ParseDurationOption reads a key that is a number of seconds, or a time such as 500ms, into d. Without the key d stays.
func ParseDurationOption(keys map[string]string, key string, d *time.Duration) error {
	text, ok := keys[key]
	if !ok {
		return nil
	}
	const limit = 365 * 24 * 3600
	n, err := strconv.ParseUint(text, 10, 32)
	got := time.Duration(n) * time.Second
	if err != nil {
		got, err = time.ParseDuration(text)
	}
	if err != nil || got < 0 || got > limit*time.Second {
		return fmt.Errorf("%s=%s: it is a number of seconds, or a time such as 500ms", key, text)
	}
	*d = got
	return nil
}

// ParseBoolOption reads a key that is on or off (or 1, true, yes; 0, false, no) into b. Without the key b stays.
func ParseBoolOption(keys map[string]string, key string, b *bool) error {
	switch text, ok := keys[key]; {
	case !ok:
	case slices.Contains([]string{"on", "1", "true", "yes"}, text):
		*b = true
	case slices.Contains([]string{"off", "0", "false", "no"}, text):
		*b = false
	default:
		return fmt.Errorf("%s=%s: it is on or off", key, text)
	}
	return nil
}
