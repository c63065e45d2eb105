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

// mostOwner is how many bytes of XML the owner of a lock may have.
const mostOwner = 4 << 10

// serveLock grants a lock, or has one last longer (RFC 4918, 9.10).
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

// lockWanted reads the request. Without a body it is one to refresh.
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
		return l, false, failText(http.StatusBadRequest, "LOCK has Depth 0 or infinity")
	}
	scope, kind := body.Child("lockscope"), body.Child("locktype")
	if !body.Is("lockinfo") || scope == nil || kind == nil || kind.Child("write") == nil || (scope.Child("shared") == nil) == (scope.Child("exclusive") == nil) {
		return l, false, failText(http.StatusBadRequest, "the body of LOCK is a lockinfo with lockscope and locktype; locks are exclusive or shared, and for writing")
	}
	l.Shared = scope.Child("shared") != nil
	if owner := body.Child("owner"); owner != nil {
		l.Owner = owner.InnerXML()
	}
	if len(l.Owner) > mostOwner {
		return l, false, failText(http.StatusRequestEntityTooLarge, "the owner of a lock is told in 4 KiB")
	}
	l.Token = newToken()
	return l, false, nil
}

// newToken is a version 4 UUID in the URI scheme of RFC 4918, appendix C.
func newToken() string {
	var b [16]byte
	rand.Read(b[:]) // never fails
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("opaquelocktoken:%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}

// lockTime is the first time of the Timeout header that can be read, within the limit.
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

// prepareLock holds the path. created says that there is nothing yet: an empty file is to be made.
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
		if info != nil && now == nil { // it went meanwhile
			release()
			continue
		}
		if now == nil && c.slash {
			release()
			return nil, false, failText(http.StatusConflict, "a file's path does not end in a slash")
		}
		return release, now == nil, nil
	}
}

// emptyFile is what an unmapped URL becomes by a lock (RFC 4918, 7.3).
func (c *call) emptyFile() error {
	if err := c.mayBeFile(); err != nil {
		return err
	}
	kind, err := c.bookAround(c.name)
	if err == nil && kind != nil {
		_, err = kind.check(c, dirOf(c.name), nil) // an empty file is no entry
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

// conflicting tells of the locks in the way: in one status where they cover the resource, else member by member
// (RFC 4918, 9.10.9).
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

// refresh has the one lock that the If header names last longer.
func (c *call) refresh(ttl time.Duration) error {
	tokens := c.lists.tokens()
	if len(tokens) != 1 {
		return failText(http.StatusBadRequest, "a LOCK without a body names one lock in its If header")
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

// granted answers with the lock.
func (c *call) granted(status int, l lock.Lock) {
	b := append([]byte(davxml.Header), `<D:prop xmlns:D="DAV:"><D:lockdiscovery>`...)
	b = appendLock(b, l, true)
	c.send(status, kindXML, append(b, "</D:lockdiscovery></D:prop>"...))
}

// serveUnlock ends a lock (RFC 4918, 9.11).
func (c *call) serveUnlock() error {
	header := strings.TrimSpace(c.r.Header.Get("Lock-Token"))
	token, ok := strings.CutPrefix(header, "<")
	token, closed := strings.CutSuffix(token, ">")
	if !ok || !closed || token == "" {
		return failText(http.StatusBadRequest, "the header Lock-Token is <TOKEN>")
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

// lockRefused is the answer to a token that is none, or another user's.
func (c *call) lockRefused(err error, status int) error {
	switch {
	case errors.Is(err, lock.ErrNoLock):
		return failCondition(status, "lock-token-matches-request-uri")
	case errors.Is(err, lock.ErrNotYours):
		return fail(http.StatusForbidden)
	}
	return err
}
