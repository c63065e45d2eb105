package webdav

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"net/http"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/webdav/lock"
)

// servePut handles PUT. It first receives the body into a temporary file, without holding a write lease. Once the file
// is complete and flushed, it takes the lease, checks preconditions and locks, and renames the file into place.
// Concurrent readers see either the old or the new content.
func (c *call) servePut() error {
	if err := c.mayPut(); err != nil {
		return err
	}
	kind, err := c.bookAround(c.name)
	if err != nil {
		return err
	}
	old, err := c.early()
	if err != nil {
		return err
	}
	if err := kind.bound(c); err != nil {
		return err
	}
	way, err := c.arrive(c.name, taken(old), c.expected())
	if err != nil {
		return err
	}
	defer way.end()
	f, temp, err := c.uploadFile(kind)
	if err != nil {
		return err
	}
	stored := false
	defer func() {
		f.Close()
		if !stored {
			c.t.remove(temp) // if this fails, Sweep removes it
		}
	}()
	if err := c.receive(f, temp, old, way); err != nil {
		return err
	}
	uid, err := kind.checkFile(c, f)
	if err != nil {
		return err
	}
	release, old, err := c.heldPut(c.uidTargets(kind, c.name)...)
	if err != nil {
		return err
	}
	defer release()
	if err := c.unique(kind, c.name, uid, ""); err != nil {
		return err
	}
	info, err := c.replace(f, temp, old)
	if err != nil {
		return err
	}
	stored = true
	c.indexUID(c.name, uid, false)
	if err := c.t.sync(dirOf(c.name), c.s.cfg.Sync); err != nil {
		return err
	}
	c.tellStored(f, info, old == nil)
	return nil
}

// uploadFile creates the temporary file that receives the request body.
func (c *call) uploadFile(kind *bookKind) (f *os.File, temp string, err error) {
	dir := dirOf(c.name)
	if kind != nil {
		if dir, err = c.indexDir(dir); err != nil {
			return nil, "", err
		}
	}
	return c.t.temp(dir)
}

// writePutResponse writes the response to a successful PUT.
func (c *call) tellStored(f *os.File, info fs.FileInfo, created bool) {
	c.w.Header().Set("ETag", entityTag(info))
	if c.r.Header.Get(sumHeader) != "" {
		c.tellSums(f, info)
	}
	if created {
		c.done(http.StatusCreated)
	} else {
		c.done(http.StatusNoContent)
	}
}

// smallBody is the size up to which receiving a body that may be rejected is cheaper than an extra lock check on the
// leader.
const smallBody = 256 << 10

// precheckPut checks locks and preconditions before the body is read, if the body may be large or the client sent an
// Expect header. It returns the file info of the existing resource, if any.
func (c *call) early() (old fs.FileInfo, err error) {
	if n := c.expected(); 0 <= n && n <= smallBody && c.r.Header.Get("Expect") == "" {
		if err := c.parentIsThere(c.name); err != nil {
			return nil, err
		}
		return c.look(c.name)
	}
	release, old, err := c.heldPut()
	if err == nil {
		release()
	}
	return old, err
}

// validatePut rejects a PUT that cannot result in a file.
func (c *call) mayPut() error {
	if len(c.r.Header["Content-Range"]) > 0 {
		return failText(http.StatusBadRequest, "partial PUT with Content-Range is not supported") // RFC 9110, 14.5
	}
	if c.slash {
		return failText(http.StatusConflict, "a file path must not end with a slash")
	}
	return c.mayBeFile()
}

// requireParent returns a 409 error unless the parent collection of name exists.
func (c *call) parentIsThere(name string) error {
	info, err := c.look(dirOf(name))
	if err != nil {
		return err
	}
	if info == nil || !info.IsDir() {
		return failText(http.StatusConflict, "parent collection does not exist")
	}
	return nil
}

// acquireForPut takes a write lease on the resource, on the extra targets and, for a new file, on the membership of its
// parent. It then checks the request's preconditions.
func (c *call) heldPut(more ...lock.Target) (release func(), old fs.FileInfo, err error) {
	for {
		before, err := c.look(c.name)
		if err != nil {
			return nil, nil, err
		}
		targets := append([]lock.Target{c.own(false)}, more...)
		if before == nil {
			targets = append(targets, c.members(c.name))
		}
		release, old, err = c.held(targets...)
		switch {
		case err != nil:
			return nil, nil, err
		case old == nil && before != nil: // deleted concurrently: retry as a new file
			release()
			continue
		case old != nil && !old.Mode().IsRegular():
			release()
			return nil, nil, fail(http.StatusMethodNotAllowed)
		}
		if err := c.parentIsThere(c.name); err != nil {
			release()
			return nil, nil, err
		}
		return release, old, nil
	}
}

// receive writes the request body to f, verifies its length and checksums, sets the file's metadata and flushes it.
func (c *call) receive(f *os.File, temp string, old fs.FileInfo, way *arrival) error {
	body, sums := io.Reader(measured{c.r.Body, way}), checksumsWanted(c.r)
	if len(sums) > 0 {
		body = io.TeeReader(body, sums)
	}
	n, err := copyAll(f, body)
	if err != nil {
		var path *fs.PathError
		var long *http.MaxBytesError
		var full *failure
		if errors.As(err, &path) || errors.As(err, &long) || errors.As(err, &full) {
			return err
		}
		return &failure{status: http.StatusBadRequest, text: "failed to read the request body", err: err}
	}
	if want := c.expected(); want >= 0 && want != n {
		return failText(http.StatusBadRequest, fmt.Sprintf("received %d bytes, expected %d", n, want))
	}
	known, err := sums.check()
	if err != nil {
		return err
	}
	if old != nil {
		if err := f.Chmod(old.Mode().Perm()); err != nil {
			return err
		}
	}
	if err := c.t.setTime(temp, c.modified()); err != nil {
		return err
	}
	c.dead.keepSums(f, known)
	return syncFile(f, c.s.cfg.Sync)
}

// expectedLength returns the declared length of the body, or a negative number if it is unknown. macOS Finder uses
// chunked encoding and sends the length in X-Expected-Entity-Length.
func (c *call) expected() int64 {
	if c.r.ContentLength >= 0 {
		return c.r.ContentLength
	}
	n, err := strconv.ParseInt(c.r.Header.Get("X-Expected-Entity-Length"), 10, 64)
	if err != nil {
		return -1
	}
	return n
}

// uploadModTime returns the modification time for an upload: the X-OC-Mtime header, in Unix seconds, or else the
// current time. The current nanoseconds are added to the header's value so that ETags still differ.
func (c *call) modified() time.Time {
	now := time.Now()
	seconds, err := strconv.ParseFloat(c.r.Header.Get("X-OC-Mtime"), 64)
	if err != nil || math.IsNaN(seconds) || seconds < 0 || seconds > 1<<40 {
		return now
	}
	c.w.Header().Set("X-OC-MTime", "accepted")
	return time.Unix(int64(seconds), int64(now.Nanosecond()))
}

// replace renames the received file into place, preserving the dead properties of the file that it replaces.
func (c *call) replace(f *os.File, temp string, old fs.FileInfo) (fs.FileInfo, error) {
	if old != nil {
		p, err := c.dead.load(c.name, old)
		if err != nil {
			return nil, err
		}
		if len(p) > 0 {
			if err := c.dead.save(f, c.name, false, p); err != nil {
				return nil, err
			}
		}
	} else if err := c.forgetStray(c.name); err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	was, err := c.weight(c.name, c.present(c.name))
	if err != nil {
		return nil, err
	}
	return info, c.charged(func() error { return c.t.rename(temp, c.name) }, change{name: c.name, more: taken(info), less: was})
}

// dropStaleSidecar removes a sidecar whose file was deleted by another program, so that a new file with that name does
// not inherit its properties. This is unnecessary with extended attributes, where a sidecar is ignored unless an
// attribute refers to it.
func (c *call) forgetStray(name string) error {
	if c.dead.usesAttr() || c.dead.how == propsOff {
		return nil
	}
	return c.dead.dropSidecar(sidecarOf(name, false))
}

// copyBuffers pools the buffers used to receive request bodies.
var pieces = sync.Pool{New: func() any { b := make([]byte, 128<<10); return &b }}

// quotaReader counts a request body against a quota reservation, and fails once the quota is exceeded.
type measured struct {
	io.Reader
	way *arrival
}

func (m measured) Read(p []byte) (int, error) {
	n, err := m.Reader.Read(p)
	if full := m.way.add(int64(n)); full != nil {
		return 0, full
	}
	return n, err
}

// copyBody copies a request body to f through a pooled buffer.
func copyAll(f *os.File, from io.Reader) (int64, error) {
	piece := pieces.Get().(*[]byte)
	defer pieces.Put(piece)
	return io.CopyBuffer(struct{ io.Writer }{f}, from, *piece)
}
