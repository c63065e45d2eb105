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
func (c *davRequest) uidTargets(k *collectionType, name string) []lock.Target {
	if k == nil {
		return nil
	}
	return []lock.Target{{Path: c.lockKey(join(dirOf(name), uidDir)), Deep: false, Access: lock.AccessLock}}
}

// limitBody limits the request body to the maximum object size, and rejects the request early if Content-Length exceeds
// it.
func (k *collectionType) limitBody(c *davRequest) error {
	if k == nil {
		return nil
	}
	if c.r.ContentLength > vobject.MaxBytes {
		return k.errTooLarge()
	}
	c.r.Body = struct {
		io.Reader
		io.Closer
	}{io.LimitReader(c.r.Body, vobject.MaxBytes+1), c.r.Body} // the extra byte lets validate detect an oversized body
	return nil
}

func (k *collectionType) errTooLarge() error {
	return entryError(http.StatusForbidden, k, "max-resource-size", fmt.Sprintf("the entry is larger than %d bytes", vobject.MaxBytes))
}

// validateFile checks that an uploaded file is a valid object for the collection, and returns its UID. A nil collection
// type accepts any file.
func (k *collectionType) validateFile(c *davRequest, f *os.File) (uid string, err error) {
	if k == nil {
		return "", nil
	}
	data, err := io.ReadAll(io.NewSectionReader(f, 0, vobject.MaxBytes+1))
	if err != nil {
		return "", err
	}
	return k.validate(c, dirOf(c.name), data)
}

// validate checks that data is a valid object for the collection dir, and returns its UID.
func (k *collectionType) validate(c *davRequest, dir string, data []byte) (uid string, err error) {
	if len(data) > vobject.MaxBytes {
		return "", k.errTooLarge()
	}
	entry, uid, err := k.parse(data)
	switch {
	case errors.Is(err, vobject.ErrVersion):
		return "", entryError(http.StatusForbidden, k, "supported-"+k.data.Local, err.Error())
	case err != nil:
		return "", entryError(http.StatusForbidden, k, "valid-"+k.data.Local, err.Error())
	case k == calendar:
		err = c.checkComponentType(dir, entry)
	}
	return uid, err
}

// objectError returns an error that reports a failed CardDAV or CalDAV precondition.
func objectError(status int, k *collectionType, condition string, err error) error {
	return &statusError{status: status, space: k.element.Space, condition: condition, err: err}
}

// entryError returns the error for an entry that a collection rejects. The reason may quote the entry, so it is
// truncated and stripped of characters that XML or a log cannot hold.
func entryError(status int, k *collectionType, condition, reason string, hrefs ...string) error {
	reason = strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return unicode.ReplacementChar
		}
		return r
	}, fmt.Sprintf("%.300s", reason))
	return &statusError{status: status, space: k.element.Space, condition: condition, hrefs: hrefs, reason: reason, err: errors.New(reason)}
}

func (k *collectionType) errNotAnEntry() error {
	return entryError(http.StatusForbidden, k, k.locationCondition, "an address book or calendar can contain only regular files")
}

// validateObject checks that the source may be copied or moved into an address book or calendar: it must be a valid
// object with a unique UID, and not a collection.
func (t *copyMoveOp) validateObject(k *collectionType) error {
	if k == nil {
		return nil
	}
	if !t.source.Mode().IsRegular() {
		return k.errNotAnEntry()
	}
	data, _, err := t.readObject(t.name)
	if err != nil {
		return err
	}
	uid, err := k.validate(t.davRequest, dirOf(t.to), data)
	if err != nil {
		return err
	}
	moved := ""
	if t.r.Method == "MOVE" {
		moved = t.name
	}
	t.uid = uid
	return t.checkUniqueUID(k, t.to, uid, moved)
}
