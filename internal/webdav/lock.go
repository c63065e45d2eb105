package webdav

import (
	"errors"
	"io/fs"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/internal/webdav/davxml"
	"github.com/cohortd/cohort/internal/webdav/lock"
)

// maxOwnerBytes limits the size of the DAV:owner XML of a lock.
const maxOwnerBytes = 4 << 10

// serveLock handles LOCK, which creates or refreshes a lock (RFC 4918, section 9.10).
func (c *davRequest) serveLock() error {
	l, refresh, err := c.parseLockRequest()
	if err != nil {
		return err
	}
	if refresh {
		return c.refresh(l.TTL)
	}
	release, created, err := c.prepareLock(l.Deep)
	if err != nil {
		return err
	}
	defer release()
	l.Href = c.m.href(c.name, c.isCollection())
	l, err = c.s.deps.Locks.Create(c.r.Context(), l)
	var conflict *lock.ConflictError
	if errors.As(err, &conflict) {
		return c.reportConflicts(conflict.With)
	}
	if err != nil {
		return err
	}
	if created {
		if err := c.createEmptyFile(); err != nil {
			return errors.Join(err, c.s.deps.Locks.Unlock(c.r.Context(), l.Token, l.Path, l.Principal))
		}
	}
	c.w.Header().Set("Lock-Token", "<"+l.Token+">")
	status := http.StatusOK
	if created {
		status = http.StatusCreated
	}
	c.writeLockResponse(status, l)
	return nil
}

// parseLockRequest parses a LOCK request. A request without a body is a refresh.
func (c *davRequest) parseLockRequest() (l lock.Lock, refresh bool, err error) {
	l = lock.Lock{Path: c.lockKey(c.name), Deep: true, Principal: c.user, TTL: c.lockTimeout()}
	body, err := davxml.Parse(c.r.Body)
	if err != nil {
		return l, false, badXML(err)
	}
	if body == nil {
		return l, true, nil
	}
	switch c.depth() {
	case "", "infinity":
	case "0":
		l.Deep = false
	default:
		return l, false, errStatusText(http.StatusBadRequest, "LOCK requires Depth: 0 or infinity")
	}
	scope := body.Child("lockscope")
	kind := body.Child("locktype")
	if !body.Is("lockinfo") || scope == nil || kind == nil || kind.Child("write") == nil ||
		(scope.Child("shared") == nil) == (scope.Child("exclusive") == nil) {
		return l, false, errStatusText(http.StatusBadRequest,
			"LOCK body must be a lockinfo element with lockscope exclusive or shared and locktype write")
	}
	l.Shared = scope.Child("shared") != nil
	if owner := body.Child("owner"); owner != nil {
		l.Owner = owner.InnerXML()
	}
	if len(l.Owner) > maxOwnerBytes {
		return l, false, errStatusText(http.StatusRequestEntityTooLarge, "lock owner is larger than 4 KiB")
	}
	l.Token = newToken()
	return l, false, nil
}

// newToken returns a random lock token: a version 4 UUID in the opaquelocktoken scheme (RFC 4918, appendix C).
func newToken() string { return "opaquelocktoken:" + uuid.NewString() }

// lockTimeout returns the first valid value of the Timeout header, capped at the configured maximum.
func (c *davRequest) lockTimeout() time.Duration {
	limit := c.s.cfg.LockTimeout
	for value := range strings.SplitSeq(c.r.Header.Get("Timeout"), ",") {
		value = strings.TrimSpace(value)
		if strings.EqualFold(value, "infinite") {
			return limit
		}
		if seconds, ok := strings.CutPrefix(strings.ToLower(value), "second-"); ok {
			if n, err := strconv.ParseUint(seconds, 10, 32); err == nil && n > 0 {
				return min(time.Duration(n)*time.Second, limit)
			}
		}
	}
	return limit
}

// prepareLock takes the write lease for a new lock. created reports that the resource does not exist, so the caller
// must create an empty file.
func (c *davRequest) prepareLock(deep bool) (release func(), created bool, err error) {
	for {
		info, err := c.statIfExists(c.name)
		if err != nil {
			return nil, false, err
		}
		targets := []lock.Target{{Path: c.lockKey(c.name), Deep: deep, Access: lock.AccessLock}}
		if info == nil {
			targets = append(targets, c.parentTarget(c.name))
			if err := c.requireParent(c.name); err != nil {
				return nil, false, err
			}
		}
		release, now, err := c.acquireAndCheck(targets...)
		if err != nil {
			return nil, false, err
		}
		if info != nil && now == nil { // deleted concurrently
			release()
			continue
		}
		if now == nil && c.trailingSlash {
			release()
			return nil, false, errStatusText(http.StatusConflict, "a file path must not end with a slash")
		}
		return release, now == nil, nil
	}
}

// createEmptyFile creates the empty resource that results from locking an unmapped URL (RFC 4918, section 7.3).
func (c *davRequest) createEmptyFile() error {
	if err := c.checkFileAllowed(); err != nil {
		return err
	}
	kind, err := c.parentCollectionType(c.name)
	if err == nil && kind != nil {
		_, err = kind.validate(c, dirOf(c.name), nil) // fails: an empty file is not a valid object
	}
	if err != nil {
		return err
	}
	if err := c.dropStaleSidecar(c.name); err != nil {
		return err
	}
	err = c.withQuota(func() error {
		f, err := c.t.openFile(c.name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
		if err != nil {
			return err
		}
		return f.Close()
	}, usageChange{name: c.name, added: quotaBlock})
	if err != nil {
		return err
	}
	return c.t.sync(dirOf(c.name), c.s.cfg.Sync)
}

// reportConflicts responds to a LOCK that conflicts with existing locks: with 423 if one of them covers the resource,
// and otherwise with a multistatus that lists the locked members (RFC 4918, section 9.10.9).
func (c *davRequest) reportConflicts(with []lock.Lock) error {
	own := c.lockKey(c.name)
	var hrefs []string
	covered := false
	for _, l := range with {
		hrefs = append(hrefs, l.Href)
		covered = covered || !davlock.IsBelow(own, l.Path)
	}
	if covered {
		return errPrecondition(http.StatusLocked, "no-conflicting-lock", hrefs...)
	}
	b := append([]byte(davxml.Header), `<D:multistatus xmlns:D="DAV:">`...)
	for _, href := range hrefs {
		b = appendResponse(b, href, http.StatusLocked)
	}
	b = appendResponse(b, c.m.href(c.name, true), http.StatusFailedDependency)
	c.send(http.StatusMultiStatus, contentTypeXML, append(b, "</D:multistatus>"...))
	return nil
}

func appendResponse(b []byte, href string, status int) []byte {
	b = append(b, "<D:response><D:href>"...)
	b = davxml.AppendText(b, href)
	return append(b, "</D:href><D:status>"+statusLine(status)+"</D:status></D:response>"...)
}

// refresh extends the lock whose token is in the If header.
func (c *davRequest) refresh(ttl time.Duration) error {
	tokens := c.ifHeader.tokens()
	if len(tokens) != 1 {
		return errStatusText(http.StatusBadRequest, "a lock refresh requires exactly one lock token in the If header")
	}
	info, err := c.statIfExists(c.name)
	if err == nil && info == nil {
		err = fs.ErrNotExist
	}
	if err == nil {
		err = c.checkPreconditions(info)
	}
	if err != nil {
		return err
	}
	l, err := c.s.deps.Locks.Refresh(c.r.Context(), tokens[0], c.lockKey(c.name), c.user, ttl)
	if err := c.lockTokenError(err, http.StatusPreconditionFailed); err != nil {
		return err
	}
	c.writeLockResponse(http.StatusOK, l)
	return nil
}

// writeLockResponse writes the lockdiscovery body of a successful LOCK.
func (c *davRequest) writeLockResponse(status int, l lock.Lock) {
	b := append([]byte(davxml.Header), `<D:prop xmlns:D="DAV:"><D:lockdiscovery>`...)
	b = appendLock(b, l, true)
	c.send(status, contentTypeXML, append(b, "</D:lockdiscovery></D:prop>"...))
}

// serveUnlock handles UNLOCK (RFC 4918, section 9.11).
func (c *davRequest) serveUnlock() error {
	header := strings.TrimSpace(c.r.Header.Get("Lock-Token"))
	token, ok := strings.CutPrefix(header, "<")
	token, closed := strings.CutSuffix(token, ">")
	if !ok || !closed || token == "" {
		return errStatusText(http.StatusBadRequest, "Lock-Token header must have the form <TOKEN>")
	}
	info, err := c.statIfExists(c.name)
	if err == nil {
		err = c.checkPreconditions(info)
	}
	if err != nil {
		return err
	}
	err = c.s.deps.Locks.Unlock(c.r.Context(), token, c.lockKey(c.name), c.user)
	if err := c.lockTokenError(err, http.StatusConflict); err != nil {
		return err
	}
	c.writeStatus(http.StatusNoContent)
	return nil
}

// lockTokenError maps an unknown token to the given status, and another user's token to 403.
func (c *davRequest) lockTokenError(err error, status int) error {
	switch {
	case errors.Is(err, lock.ErrNotFound):
		return errPrecondition(status, "lock-token-matches-request-uri")
	case errors.Is(err, lock.ErrNotOwner):
		return errStatus(http.StatusForbidden)
	}
	return err
}
