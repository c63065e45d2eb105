package webdav

import (
	"errors"
	"io"
	"net/http"
	"os"

	"github.com/cohortd/cohort/internal/webdav/lock"
	"github.com/cohortd/cohort/internal/webdav/vobject"
)

// uidTargets is what writers of one book hold one after the other, so that a UID is in it once. No client can lock it.
func (c *call) uidTargets(k *bookKind, name string) []lock.Target {
	if k == nil {
		return nil
	}
	return []lock.Target{{Path: c.key(join(dirOf(name), uidDir)), Deep: false, Need: lock.NeedNothing}}
}

// bound refuses a body that is longer than an entry can be, before it comes if it says so.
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
	}{io.LimitReader(c.r.Body, vobject.MostBytes+1), c.r.Body} // check sees the one byte more
	return nil
}

func (k *bookKind) tooLong() error {
	return failEntry(http.StatusForbidden, k, "max-resource-size", nil)
}

// checkFile says whether a file can be an entry of the book around the request's name, and which UID it has. Without a
// book anything can.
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

// check says whether a text can be an entry of a book, and which UID it has.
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

// failEntry is a precondition of the books' own namespaces.
func failEntry(status int, k *bookKind, condition string, err error, hrefs ...string) error {
	return &failure{status: status, space: k.element.Space, condition: condition, hrefs: hrefs, err: err}
}

// fits says whether what is copied or moved can be at its destination: a book takes entries, and no collections.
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
