package webdav

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"unicode"

	"github.com/cohortd/cohort/internal/webdav/lock"
	"github.com/cohortd/cohort/internal/webdav/vobject"
)

// uidTargets returns the lease target that serializes writers of one address book or calendar, so that UIDs stay
// unique. It is a reserved name, which clients cannot lock.
func (d *davRequest) uidTargets(t *collectionType, name string) []lock.Target {
	if t == nil {
		return nil
	}
	return []lock.Target{{Path: d.lockKey(join(dirOf(name), uidDir)), Deep: false, Access: lock.AccessLock}}
}

// limitBody limits the request body to the maximum object size, and rejects the request early if Content-Length exceeds
// it.
func (t *collectionType) limitBody(request *davRequest) error {
	if t == nil {
		return nil
	}
	if request.r.ContentLength > vobject.MaxBytes {
		return t.errTooLarge()
	}
	request.r.Body = struct {
		io.Reader
		io.Closer
	}{io.LimitReader(request.r.Body, vobject.MaxBytes+1), request.r.Body} // the extra byte lets validate detect an oversized body
	return nil
}

func (t *collectionType) errTooLarge() error {
	return entryError(http.StatusForbidden, t, "max-resource-size", fmt.Sprintf("the entry is larger than %d bytes", vobject.MaxBytes))
}

// validateFile checks that an uploaded file is a valid object for the collection, and returns its UID. A nil collection
// type accepts any file.
func (t *collectionType) validateFile(request *davRequest, f *os.File) (uid string, err error) {
	if t == nil {
		return "", nil
	}
	data, err := io.ReadAll(io.NewSectionReader(f, 0, vobject.MaxBytes+1))
	if err != nil {
		return "", err
	}
	return t.validate(request, dirOf(request.name), data)
}

// validate checks that data is a valid object for the collection dir, and returns its UID.
func (t *collectionType) validate(request *davRequest, dir string, data []byte) (uid string, err error) {
	if len(data) > vobject.MaxBytes {
		return "", t.errTooLarge()
	}

	entry, uid, err := t.parse(data)
	switch {
	case errors.Is(err, vobject.ErrVersion):
		return "", entryError(http.StatusForbidden, t, "supported-"+t.data.Local, err.Error())
	case err != nil:
		return "", entryError(http.StatusForbidden, t, "valid-"+t.data.Local, err.Error())
	case t == calendar:
		err = request.checkComponentType(dir, entry)
	}
	return uid, err
}

// objectError returns an error that reports a failed CardDAV or CalDAV precondition.
func objectError(status int, t *collectionType, condition string, err error) error {
	return &statusError{status: status, space: t.element.Space, condition: condition, err: err}
}

// entryError returns the error for an entry that a collection rejects. The reason may quote the entry, so it is
// truncated and stripped of characters that XML or a log cannot hold.
func entryError(status int, t *collectionType, condition, reason string, hrefs ...string) error {
	reason = strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return unicode.ReplacementChar
		}
		return r
	}, fmt.Sprintf("%.300s", reason))
	return &statusError{status: status, space: t.element.Space, condition: condition, hrefs: hrefs, reason: reason, err: errors.New(reason)}
}

func (t *collectionType) errNotAnEntry() error {
	return entryError(http.StatusForbidden, t, t.locationCondition, "an address book or calendar can contain only regular files")
}

// validateObject checks that the source may be copied or moved into an address book or calendar: it must be a valid
// object with a unique UID, and not a collection.
func (o *copyMoveOp) validateObject(c *collectionType) error {
	if c == nil {
		return nil
	}
	if !o.source.Mode().IsRegular() {
		return c.errNotAnEntry()
	}

	data, _, err := o.readObject(o.name)
	if err != nil {
		return err
	}

	uid, err := c.validate(o.davRequest, dirOf(o.to), data)
	if err != nil {
		return err
	}

	moved := ""
	if o.r.Method == "MOVE" {
		moved = o.name
	}
	o.uid = uid
	return o.checkUniqueUID(c, o.to, uid, moved)
}
