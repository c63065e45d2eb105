package webdav

import (
	"context"
	"errors"
	"io/fs"
	"net/http"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cohortd/cohort/internal/webdav/lock"
)

// entityTag returns the strong ETag of a file, or "" for a collection. The tag can be strong because every upload
// creates a new inode with its own modification time in nanoseconds.
func entityTag(info fs.FileInfo) string {
	return string(appendTag(nil, info))
}

func appendTag(b []byte, info fs.FileInfo) []byte {
	if info == nil || info.IsDir() {
		return b
	}
	b = append(b, '"')
	b = strconv.AppendInt(b, info.ModTime().UnixNano(), 16)
	b = append(b, '-')
	b = strconv.AppendInt(b, info.Size(), 16)
	if stat, ok := info.Sys().(*syscall.Stat_t); ok {
		b = append(b, '-')
		b = strconv.AppendUint(b, stat.Ino, 16)
	}
	return append(b, '"')
}

// statIfExists is like stat, but returns nil and no error if the file does not exist.
func (c *call) look(name string) (fs.FileInfo, error) {
	info, err := c.t.stat(name)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil, nil
	}
	return info, err
}

// checkPreconditions evaluates the If header and the HTTP conditional headers, and returns a 412 error if they fail.
// info is nil if the resource does not exist.
func (c *call) conditions(info fs.FileInfo) error {
	if err := c.ifLists(info); err != nil {
		return err
	}
	if !c.matches(info) {
		return fail(http.StatusPreconditionFailed)
	}
	return nil
}

// checkIfHeader evaluates the WebDAV If header and returns a 412 error if it is false.
func (c *call) ifLists(info fs.FileInfo) error {
	ok, err := c.lists.holds(func(list ifList) ([]string, string, error) { return c.state(list, info) })
	if err == nil && !ok {
		err = fail(http.StatusPreconditionFailed)
	}
	return err
}

// resourceState returns the lock tokens and ETag against which a list of the If header is evaluated. A resource outside
// the share has neither.
func (c *call) state(list ifList, own fs.FileInfo) (tokens []string, tag string, err error) {
	name, info := c.name, own
	if list.tagged {
		m, other, _, err := c.located(list.resource)
		if err != nil {
			return nil, "", err
		}
		if m != c.m || c.hidden(other) {
			return nil, "", nil
		}
		if name = other; name != c.name {
			if info, err = c.look(name); err != nil {
				return nil, "", err
			}
		}
	}
	if !c.synced {
		if err := c.s.deps.Locks.Sync(c.r.Context()); err != nil {
			return nil, "", err
		}
		c.synced = true
	}
	for _, l := range c.s.deps.Locks.List(c.key(name), false) {
		tokens = append(tokens, l.Token)
	}
	return tokens, entityTag(info), nil
}

// httpPreconditionsPass evaluates If-Match, If-Unmodified-Since and If-None-Match in the order of RFC 9110, section
// 13.2.2.
func (c *call) matches(info fs.FileInfo) bool {
	head := c.r.Header
	if list := head.Values("If-Match"); len(list) > 0 {
		if info == nil || !tagIn(list, entityTag(info), true) {
			return false
		}
	} else if since, err := http.ParseTime(head.Get("If-Unmodified-Since")); err == nil && info != nil {
		if info.ModTime().Truncate(time.Second).After(since) {
			return false
		}
	}
	list := head.Values("If-None-Match")
	return len(list) == 0 || info == nil || !tagIn(list, entityTag(info), false)
}

// etagListContains reports whether a header's list of entity tags matches tag. In a strong comparison, weak tags never
// match.
func tagIn(lines []string, tag string, strong bool) bool {
	for item := range strings.SplitSeq(strings.Join(lines, ","), ",") {
		item = strings.TrimSpace(item)
		bare, weak := strings.CutPrefix(item, "W/")
		if item == "*" || tag != "" && bare == tag && !(weak && strong) {
			return true
		}
	}
	return false
}

// writeWaitTimeout limits how long a request waits for a write lease or for a quota usage file.
const patience = 20 * time.Second

// acquire takes a write lease on the targets until release is called. The caller must then check the request's
// preconditions. If a lock blocks the request, acquire checks them itself, because 412 takes precedence over 423.
func (c *call) hold(targets ...lock.Target) (release func(), err error) {
	ctx, cancel := context.WithTimeout(c.r.Context(), patience)
	defer cancel()
	release, blocked, err := c.s.deps.Locks.Hold(ctx, lock.Claim{
		Principal: c.user, Tokens: c.lists.tokens(), Targets: targets, Lost: func() { c.lost.Store(true) },
	})
	if c.synced = err == nil && len(blocked) == 0; c.synced || err != nil {
		return release, err
	}
	info, err := c.look(c.name)
	if err == nil {
		err = c.conditions(info)
	}
	if err != nil {
		return nil, err
	}
	var hrefs []string
	for _, l := range blocked {
		hrefs = append(hrefs, l.Href)
	}
	return nil, failCondition(http.StatusLocked, "lock-token-submitted", hrefs...)
}

// acquireAndCheck takes a write lease, checks the request's preconditions under it, and returns the current file info
// of the resource.
func (c *call) held(targets ...lock.Target) (release func(), info fs.FileInfo, err error) {
	if release, err = c.hold(targets...); err != nil {
		return nil, nil, err
	}
	if info, err = c.look(c.name); err == nil {
		err = c.conditions(info)
	}
	if err != nil {
		release()
		return nil, nil, err
	}
	return release, info, nil
}

// selfTarget returns the lease target for modifying the requested resource.
func (c *call) own(deep bool) lock.Target {
	return lock.Target{Path: c.key(c.name), Deep: deep, Need: lock.NeedWrite}
}

// parentTarget returns the lease target for adding name to its parent collection or removing it.
func (c *call) members(name string) lock.Target {
	return lock.Target{Path: c.key(dirOf(name)), Deep: false, Need: lock.NeedMembers}
}
