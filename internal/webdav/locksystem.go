package webdav

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/webdav"

	"github.com/cohortd/cohort/internal/webdav/lock"
)

// lockSystem adapts a lock.Manager to the LockSystem interface of golang.org/x/net/webdav.
type lockSystem struct{ *davRequest }

// LockSystem returns the locks of the share with the given prefix, for use by a golang.org/x/net/webdav Handler that
// serves the same files. All clients of that Handler count as the anonymous user.
func (s *Server) LockSystem(prefix string) (webdav.LockSystem, error) {
	m, _ := s.mountOf(Mount{Prefix: prefix}.prefix())
	if m == nil {
		return nil, fmt.Errorf("no WebDAV share has the prefix %q", prefix)
	}
	t, err := m.open()
	if err != nil {
		return nil, err
	}
	return lockSystem{&davRequest{s: s, m: m, t: t}}, nil
}

// acquire takes a write lease, with the same timeout as a request to a share. The LockSystem interface provides no
// context.
func (s lockSystem) acquire(c lock.Claim) (release func(), blocked []lock.Lock, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), writeWaitTimeout)
	defer cancel()
	return s.s.deps.Locks.Hold(ctx, c)
}

// Confirm implements webdav.LockSystem. Each name must be covered by a lock whose token is in conditions.
func (s lockSystem) Confirm(_ time.Time, name0, name1 string, conditions ...webdav.Condition) (release func(), err error) {
	var c lock.Claim
	for _, condition := range conditions {
		if !condition.Not && condition.Token != "" {
			c.Tokens = append(c.Tokens, condition.Token)
		}
	}
	for _, name := range []string{name0, name1} {
		if name == "" {
			continue
		}
		own, _, err := cleanName(name)
		if err != nil {
			return nil, err
		}
		c.Targets = append(c.Targets, lock.Target{Path: s.lockKey(own), Deep: false, Need: lock.NeedWrite})
	}
	release, blocked, err := s.acquire(c)
	if err != nil {
		return nil, err
	}
	if len(blocked) > 0 {
		return nil, webdav.ErrConfirmationFailed
	}
	for _, t := range c.Targets {
		if !slices.ContainsFunc(s.s.deps.Locks.List(t.Path, false), func(l lock.Lock) bool { return slices.Contains(c.Tokens, l.Token) }) {
			release()
			return nil, webdav.ErrConfirmationFailed
		}
	}
	return release, nil
}

// Create implements webdav.LockSystem. The Handler also calls it, with an infinite duration, to lock a resource during
// a single write.
func (s lockSystem) Create(_ time.Time, d webdav.LockDetails) (token string, err error) {
	name, _, err := cleanName(d.Root)
	if err != nil {
		return "", err
	}
	l := lock.Lock{Token: newToken(), Path: s.lockKey(name), Href: s.m.href(name, false), Deep: !d.ZeroDepth, Owner: d.OwnerXML, TTL: lockTTL(d.Duration)}
	release, _, err := s.acquire(lock.Claim{Targets: []lock.Target{{Path: l.Path, Deep: l.Deep, Need: lock.AccessLock}}})
	if err != nil {
		return "", err
	}
	defer release()
	_, err = s.s.deps.Locks.Create(context.Background(), l)
	var conflict *lock.ConflictError
	if errors.As(err, &conflict) {
		return "", webdav.ErrLocked
	}
	return l.Token, err
}

// lockTTL converts a requested lock duration to a finite one. A negative duration means infinite.
func lockTTL(d time.Duration) time.Duration {
	if d < 0 {
		return defaultLockTimeout
	}
	return min(d, maxLockTimeout)
}

// find returns the lock with the given token, at any path.
func (s lockSystem) find(token string) (l lock.Lock, err error) {
	if err := s.s.deps.Locks.Sync(context.Background()); err != nil {
		return l, err
	}
	all := s.s.deps.Locks.List(s.lockKey(root), true)
	i := slices.IndexFunc(all, func(l lock.Lock) bool { return l.Token == token })
	if i < 0 {
		return l, webdav.ErrNoSuchLock
	}
	return all[i], nil
}

// Refresh implements webdav.LockSystem.
func (s lockSystem) Refresh(_ time.Time, token string, d time.Duration) (details webdav.LockDetails, err error) {
	l, err := s.find(token)
	if err == nil {
		l, err = s.s.deps.Locks.Refresh(context.Background(), token, l.Path, "", lockTTL(d))
	}
	name := "/" + strings.TrimPrefix(strings.TrimPrefix(l.Path, s.lockKey(root)), "/")
	return webdav.LockDetails{Root: name, Duration: l.TTL, OwnerXML: l.Owner, ZeroDepth: !l.Deep}, toXNetError(err)
}

// Unlock implements webdav.LockSystem.
func (s lockSystem) Unlock(_ time.Time, token string) error {
	l, err := s.find(token)
	if err == nil {
		err = s.s.deps.Locks.Unlock(context.Background(), token, l.Path, "")
	}
	return toXNetError(err)
}

// toXNetError converts an error of package lock to its equivalent in golang.org/x/net/webdav.
func toXNetError(err error) error {
	switch {
	case errors.Is(err, lock.ErrNotFound):
		return webdav.ErrNoSuchLock
	case errors.Is(err, lock.ErrNotOwner):
		return webdav.ErrForbidden
	}
	return err
}
