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

// servePut stores a file. The body becomes a file of its own first, without holding anything; when it is complete,
// and on disk, conditions and locks are looked at again and it takes the place of what was there. Whoever reads
// meanwhile has the old content, or the new one.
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
			c.t.remove(temp) // or Sweep does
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

// uploadFile makes the file that a body is at first.
func (c *call) uploadFile(kind *bookKind) (f *os.File, temp string, err error) {
	dir := dirOf(c.name)
	if kind != nil {
		if dir, err = c.indexDir(dir); err != nil {
			return nil, "", err
		}
	}
	return c.t.temp(dir)
}

// tellStored answers for a file that has its name.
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

// smallBody is what costs less to receive in vain than to ask the nodes who has locked what.
const smallBody = 256 << 10

// early refuses what would be refused once the body has come, if that is worth it or the client waits for a word.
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

// mayPut refuses what cannot become a file.
func (c *call) mayPut() error {
	if len(c.r.Header["Content-Range"]) > 0 {
		return failText(http.StatusBadRequest, "a part of a file cannot be put") // RFC 9110, 14.5
	}
	if c.slash {
		return failText(http.StatusConflict, "a file's path does not end in a slash")
	}
	return c.mayBeFile()
}

// parentIsThere wants a collection around a name that something is put under.
func (c *call) parentIsThere(name string) error {
	info, err := c.look(dirOf(name))
	if err != nil {
		return err
	}
	if info == nil || !info.IsDir() {
		return failText(http.StatusConflict, "there is no collection around it")
	}
	return nil
}

// heldPut holds the name, the membership of the collection around if a file is new in it, and more.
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
		case old == nil && before != nil: // it went meanwhile: this is a new one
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

// receive has the body in f, with all that belongs to the file but its name.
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
		return &failure{status: http.StatusBadRequest, text: "the body broke off", err: err}
	}
	if want := c.expected(); want >= 0 && want != n {
		return failText(http.StatusBadRequest, fmt.Sprintf("%d bytes came of %d", n, want))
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

// expected is how long the body has to be; below 0: nobody said. Finder says it beside chunks.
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

// modified is the time of the file: now, or what X-OC-Mtime says in seconds. A fraction of now is put behind these, so
// that entity tags differ.
func (c *call) modified() time.Time {
	now := time.Now()
	seconds, err := strconv.ParseFloat(c.r.Header.Get("X-OC-Mtime"), 64)
	if err != nil || math.IsNaN(seconds) || seconds < 0 || seconds > 1<<40 {
		return now
	}
	c.w.Header().Set("X-OC-MTime", "accepted")
	return time.Unix(int64(seconds), int64(now.Nanosecond()))
}

// replace gives the received file its name, with the properties of the one that was there.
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

// forgetStray takes away the sidecar of a file that somebody removed by other means: the next one of its name has
// no properties. Where the properties are attributes a sidecar without one means nothing.
func (c *call) forgetStray(name string) error {
	if c.dead.usesAttr() || c.dead.how == propsOff {
		return nil
	}
	return c.dead.dropSidecar(sidecarOf(name, false))
}

// pieces are what bodies are copied through.
var pieces = sync.Pool{New: func() any { b := make([]byte, 128<<10); return &b }}

// measured is a body that ends with an error where there is no room for more.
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

// copyAll copies a body into a file.
func copyAll(f *os.File, from io.Reader) (int64, error) {
	piece := pieces.Get().(*[]byte)
	defer pieces.Put(piece)
	return io.CopyBuffer(struct{ io.Writer }{f}, from, *piece)
}
