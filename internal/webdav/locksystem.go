package webdav

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/webdav"

	"github.com/cohortd/cohort/internal/webdav/lock"
)

// LockSystem is the lock interface of golang.org/x/net/webdav.
type LockSystem = webdav.LockSystem

// lockSystem adapts a lock.Manager to LockSystem. All its clients count as the anonymous user.
type lockSystem struct {
	locks   lock.Manager
	lockKey func(name string) string // maps a resource name to its path in locks
	href    func(name string) string // maps a resource name to the URL path shown as the lock root
}

// NewLockSystem returns a LockSystem that stores its locks in locks, separately from those of other namespaces and of
// shares.
func NewLockSystem(locks lock.Manager, namespace string) LockSystem {
	// The keys of shares start with a slash. Escaping keeps one namespace from being an ancestor of another.
	top := "app:" + url.PathEscape(namespace)
	return lockSystem{
		locks:   locks,
		lockKey: func(name string) string { return path.Join(top, name) },
		href:    func(name string) string { return string(appendEscaped(nil, path.Join("/", name))) },
	}
}

// LockSystem returns the locks of the share with the given prefix, for use by a golang.org/x/net/webdav Handler that
// serves the same files. It returns an error if there is no such share or its directory cannot be opened.
func (s *Server) LockSystem(prefix string) (LockSystem, error) {
	m, rest := s.mountOf(Mount{Prefix: prefix}.prefix())
	if m == nil || rest != "" {
		return nil, fmt.Errorf("no WebDAV share has the prefix %q", prefix)
	}

	fs, err := m.open()
	if err != nil {
		return nil, err
	}

	return lockSystem{
		locks:   s.deps.Locks,
		lockKey: (&davRequest{s: s, m: m, t: fs}).lockKey,
		href:    func(name string) string { return m.href(name, false) },
	}, nil
}

// acquire takes a write lease, with the same timeout as a request to a share. The LockSystem interface provides no
// context.
func (s lockSystem) acquire(c lock.Claim) (release func(), blocked []lock.Lock, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), writeWaitTimeout)
	defer cancel()
	return s.locks.Acquire(ctx, c)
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
		c.Targets = append(c.Targets, lock.Target{Path: s.lockKey(own), Deep: false, Access: lock.AccessWrite})
	}

	release, blocked, err := s.acquire(c)
	if err != nil {
		return nil, err
	}

	if len(blocked) > 0 {
		return nil, webdav.ErrConfirmationFailed
	}

	for _, t := range c.Targets {
		if !slices.ContainsFunc(s.locks.List(t.Path, false), func(l lock.Lock) bool { return slices.Contains(c.Tokens, l.Token) }) {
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

	l := lock.Lock{
		Token: newToken(),
		Path:  s.lockKey(name),
		Href:  s.href(name),
		Deep:  !d.ZeroDepth,
		Owner: d.OwnerXML,
		TTL:   lockTTL(d.Duration),
	}

	release, _, err := s.acquire(lock.Claim{Targets: []lock.Target{{Path: l.Path, Deep: l.Deep, Access: lock.AccessLock}}})
	if err != nil {
		return "", err
	}
	defer release()

	_, err = s.locks.Create(context.Background(), l)
	if _, ok := errors.AsType[*lock.ConflictError](err); ok {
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
	if err := s.locks.Sync(context.Background()); err != nil {
		return l, err
	}
	all := s.locks.List(s.lockKey(root), true)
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
		l, err = s.locks.Refresh(context.Background(), token, l.Path, "", lockTTL(d))
	}
	name := "/" + strings.TrimPrefix(strings.TrimPrefix(l.Path, s.lockKey(root)), "/")
	return webdav.LockDetails{Root: name, Duration: l.TTL, OwnerXML: l.Owner, ZeroDepth: !l.Deep}, toXNetError(err)
}

// Unlock implements webdav.LockSystem.
func (s lockSystem) Unlock(_ time.Time, token string) error {
	l, err := s.find(token)
	if err == nil {
		err = s.locks.Unlock(context.Background(), token, l.Path, "")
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
