package webdav

import (
	"errors"
	"io"
	"net/http"
	"os"

	"github.com/cohortd/cohort/internal/webdav/lock"
	"github.com/cohortd/cohort/internal/webdav/vobject"
)

// uidTargets returns the lease target that serializes writers of one address book or calendar, so that UIDs stay
// unique. It is a reserved name, which clients cannot lock.
func (c *call) uidTargets(k *bookKind, name string) []lock.Target {
	if k == nil {
		return nil
	}
	return []lock.Target{{Path: c.key(join(dirOf(name), uidDir)), Deep: false, Need: lock.NeedNothing}}
}

// limitBody limits the request body to the maximum object size, and rejects the request early if Content-Length exceeds
// it.
func (k *bookKind) bound(c *call) error {
	if k == nil {
		return nil
	}
	if c.r.ContentLength > vobject.MostBytes {
		return k.tooLong()
	}
	c.r.Body = struct {
		io.Reader
		io.Closer
	}{io.LimitReader(c.r.Body, vobject.MostBytes+1), c.r.Body} // the extra byte lets validate detect an oversized body
	return nil
}

func (k *bookKind) tooLong() error {
	return failEntry(http.StatusForbidden, k, "max-resource-size", nil)
}

// validateFile checks that an uploaded file is a valid object for the collection, and returns its UID. A nil collection
// type accepts any file.
func (k *bookKind) checkFile(c *call, f *os.File) (uid string, err error) {
	if k == nil {
		return "", nil
	}
	data, err := io.ReadAll(io.NewSectionReader(f, 0, vobject.MostBytes+1))
	if err != nil {
		return "", err
	}
	return k.check(c, dirOf(c.name), data)
}

// validate checks that data is a valid object for the collection dir, and returns its UID.
func (k *bookKind) check(c *call, dir string, data []byte) (uid string, err error) {
	if len(data) > vobject.MostBytes {
		return "", k.tooLong()
	}
	entry, uid, err := k.read(data)
	switch {
	case errors.Is(err, vobject.ErrVersion):
		return "", failEntry(http.StatusForbidden, k, "supported-"+k.data.Local, err)
	case err != nil:
		return "", failEntry(http.StatusForbidden, k, "valid-"+k.data.Local, err)
	case k == calendar:
		err = c.takes(dir, entry)
	}
	return uid, err
}

// objectError returns an error that reports a failed CardDAV or CalDAV precondition.
func failEntry(status int, k *bookKind, condition string, err error, hrefs ...string) error {
	return &failure{status: status, space: k.element.Space, condition: condition, hrefs: hrefs, err: err}
}

// validateObject checks that the source may be copied or moved into an address book or calendar: it must be a valid
// object with a unique UID, and not a collection.
func (t *transfer) fits(k *bookKind) error {
	if k == nil {
		return nil
	}
	if !t.source.Mode().IsRegular() {
		return failEntry(http.StatusForbidden, k, k.inside, nil)
	}
	data, _, err := t.readEntry(t.name)
	if err != nil {
		return err
	}
	uid, err := k.check(t.call, dirOf(t.to), data)
	if err != nil {
		return err
	}
	moved := ""
	if t.r.Method == "MOVE" {
		moved = t.name
	}
	t.uid = uid
	return t.unique(k, t.to, uid, moved)
}
