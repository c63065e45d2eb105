package webdav

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/internal/webdav/davxml"
	"github.com/cohortd/cohort/internal/webdav/lock"
)

// maxOwnerBytes limits the size of the DAV:owner XML of a lock.
const mostOwner = 4 << 10

// serveLock handles LOCK, which creates or refreshes a lock (RFC 4918, section 9.10).
func (c *call) serveLock() error {
	l, refresh, err := c.lockWanted()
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
	var conflict *lock.Conflict
	if errors.As(err, &conflict) {
		return c.conflicting(conflict.With)
	}
	if err != nil {
		return err
	}
	if created {
		if err := c.emptyFile(); err != nil {
			return errors.Join(err, c.s.deps.Locks.Unlock(c.r.Context(), l.Token, l.Path, l.Principal))
		}
	}
	c.w.Header().Set("Lock-Token", "<"+l.Token+">")
	status := http.StatusOK
	if created {
		status = http.StatusCreated
	}
	c.granted(status, l)
	return nil
}

// parseLockRequest parses a LOCK request. A request without a body is a refresh.
func (c *call) lockWanted() (l lock.Lock, refresh bool, err error) {
	l = lock.Lock{Path: c.key(c.name), Deep: true, Principal: c.user, TTL: c.lockTime()}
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
		return l, false, failText(http.StatusBadRequest, "LOCK requires Depth: 0 or infinity")
	}
	scope, kind := body.Child("lockscope"), body.Child("locktype")
	if !body.Is("lockinfo") || scope == nil || kind == nil || kind.Child("write") == nil || (scope.Child("shared") == nil) == (scope.Child("exclusive") == nil) {
		return l, false, failText(http.StatusBadRequest, "LOCK body must be a lockinfo element with lockscope exclusive or shared and locktype write")
	}
	l.Shared = scope.Child("shared") != nil
	if owner := body.Child("owner"); owner != nil {
		l.Owner = owner.InnerXML()
	}
	if len(l.Owner) > mostOwner {
		return l, false, failText(http.StatusRequestEntityTooLarge, "lock owner is larger than 4 KiB")
	}
	l.Token = newToken()
	return l, false, nil
}

// newToken returns a random lock token: a version 4 UUID in the opaquelocktoken scheme (RFC 4918, appendix C).
func newToken() string {
	var b [16]byte
	rand.Read(b[:]) // never fails
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("opaquelocktoken:%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

// lockTimeout returns the first valid value of the Timeout header, capped at the configured maximum.
func (c *call) lockTime() time.Duration {
	most := c.s.cfg.LockTimeout
	for wish := range strings.SplitSeq(c.r.Header.Get("Timeout"), ",") {
		wish = strings.TrimSpace(wish)
		if strings.EqualFold(wish, "infinite") {
			return most
		}
		if seconds, ok := strings.CutPrefix(strings.ToLower(wish), "second-"); ok {
			if n, err := strconv.ParseUint(seconds, 10, 32); err == nil && n > 0 {
				return min(time.Duration(n)*time.Second, most)
			}
		}
	}
	return most
}

// prepareLock takes the write lease for a new lock. created reports that the resource does not exist, so the caller
// must create an empty file.
func (c *call) prepareLock(deep bool) (release func(), created bool, err error) {
	for {
		info, err := c.look(c.name)
		if err != nil {
			return nil, false, err
		}
		targets := []lock.Target{{Path: c.key(c.name), Deep: deep, Need: lock.NeedNothing}}
		if info == nil {
			targets = append(targets, c.members(c.name))
			if err := c.parentIsThere(c.name); err != nil {
				return nil, false, err
			}
		}
		release, now, err := c.held(targets...)
		if err != nil {
			return nil, false, err
		}
		if info != nil && now == nil { // deleted concurrently
			release()
			continue
		}
		if now == nil && c.slash {
			release()
			return nil, false, failText(http.StatusConflict, "a file path must not end with a slash")
		}
		return release, now == nil, nil
	}
}

// createEmptyFile creates the empty resource that results from locking an unmapped URL (RFC 4918, section 7.3).
func (c *call) emptyFile() error {
	if err := c.mayBeFile(); err != nil {
		return err
	}
	kind, err := c.bookAround(c.name)
	if err == nil && kind != nil {
		_, err = kind.check(c, dirOf(c.name), nil) // fails: an empty file is not a valid object
	}
	if err != nil {
		return err
	}
	if err := c.forgetStray(c.name); err != nil {
		return err
	}
	err = c.charged(func() error {
		f, err := c.t.openFile(c.name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
		if err != nil {
			return err
		}
		return f.Close()
	}, change{name: c.name, more: quotaStep})
	if err != nil {
		return err
	}
	return c.t.sync(dirOf(c.name), c.s.cfg.Sync)
}

// reportConflicts responds to a LOCK that conflicts with existing locks: with 423 if one of them covers the resource,
// and otherwise with a multistatus that lists the locked members (RFC 4918, section 9.10.9).
func (c *call) conflicting(with []lock.Lock) error {
	own := c.key(c.name)
	var hrefs []string
	covered := false
	for _, l := range with {
		hrefs = append(hrefs, l.Href)
		covered = covered || !davlock.IsBelow(own, l.Path)
	}
	if covered {
		return failCondition(http.StatusLocked, "no-conflicting-lock", hrefs...)
	}
	b := append([]byte(davxml.Header), `<D:multistatus xmlns:D="DAV:">`...)
	for _, href := range hrefs {
		b = appendResponse(b, href, http.StatusLocked)
	}
	b = appendResponse(b, c.m.href(c.name, true), http.StatusFailedDependency)
	c.send(http.StatusMultiStatus, kindXML, append(b, "</D:multistatus>"...))
	return nil
}

func appendResponse(b []byte, href string, status int) []byte {
	b = append(b, "<D:response><D:href>"...)
	b = davxml.AppendText(b, href)
	return append(b, "</D:href><D:status>"+statusLine(status)+"</D:status></D:response>"...)
}

// refresh extends the lock whose token is in the If header.
func (c *call) refresh(ttl time.Duration) error {
	tokens := c.lists.tokens()
	if len(tokens) != 1 {
		return failText(http.StatusBadRequest, "a lock refresh requires exactly one lock token in the If header")
	}
	info, err := c.look(c.name)
	if err == nil && info == nil {
		err = fs.ErrNotExist
	}
	if err == nil {
		err = c.conditions(info)
	}
	if err != nil {
		return err
	}
	l, err := c.s.deps.Locks.Refresh(c.r.Context(), tokens[0], c.key(c.name), c.user, ttl)
	if err := c.lockRefused(err, http.StatusPreconditionFailed); err != nil {
		return err
	}
	c.granted(http.StatusOK, l)
	return nil
}

// writeLockResponse writes the lockdiscovery body of a successful LOCK.
func (c *call) granted(status int, l lock.Lock) {
	b := append([]byte(davxml.Header), `<D:prop xmlns:D="DAV:"><D:lockdiscovery>`...)
	b = appendLock(b, l, true)
	c.send(status, kindXML, append(b, "</D:lockdiscovery></D:prop>"...))
}

// serveUnlock handles UNLOCK (RFC 4918, section 9.11).
func (c *call) serveUnlock() error {
	header := strings.TrimSpace(c.r.Header.Get("Lock-Token"))
	token, ok := strings.CutPrefix(header, "<")
	token, closed := strings.CutSuffix(token, ">")
	if !ok || !closed || token == "" {
		return failText(http.StatusBadRequest, "Lock-Token header must have the form <TOKEN>")
	}
	info, err := c.look(c.name)
	if err == nil {
		err = c.conditions(info)
	}
	if err != nil {
		return err
	}
	err = c.s.deps.Locks.Unlock(c.r.Context(), token, c.key(c.name), c.user)
	if err := c.lockRefused(err, http.StatusConflict); err != nil {
		return err
	}
	c.done(http.StatusNoContent)
	return nil
}

// lockTokenError maps an unknown token to the given status, and another user's token to 403.
func (c *call) lockRefused(err error, status int) error {
	switch {
	case errors.Is(err, lock.ErrNoLock):
		return failCondition(status, "lock-token-matches-request-uri")
	case errors.Is(err, lock.ErrNotYours):
		return fail(http.StatusForbidden)
	}
	return err
}
