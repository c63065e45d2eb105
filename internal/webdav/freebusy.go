package webdav

import (
	"errors"
	"io/fs"
	"net/http"
	"time"

	"github.com/cohortd/cohort/internal/webdav/davxml"
	"github.com/cohortd/cohort/internal/webdav/vobject"
)

// serveFreeBusy handles the free-busy-query report, which returns the busy periods of a calendar without event details.
func (d *davRequest) serveFreeBusy(kind *collectionType, body *davxml.Element) error {
	parser := &filterParser{kind: kind}
	parts, err := parser.children(body)
	if err != nil || len(parts) != 1 || parts[0].Name.Local != "time-range" {
		return errStatusText(http.StatusBadRequest, "free-busy-query must contain exactly one time-range")
	}

	times, floating, err := d.boundedRange(kind, body, parts[0])
	if err != nil {
		return err
	}

	all, err := d.listObjects(d.name)
	if err != nil {
		return err
	}

	busy := vobject.NewFreeBusy(*times, floating)
	for _, version := range all {
		text, _, err := d.readObject(join(d.name, version.base))
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
			continue
		}
		if err != nil {
			return err
		}
		if err := d.r.Context().Err(); err != nil {
			return err
		}

		if entry, _, err := kind.parse(text); err == nil && !busy.Add(entry) {
			return errPrecondition(http.StatusInsufficientStorage, "number-of-matches-within-limits")
		}
	}

	d.send(http.StatusOK, "text/calendar; charset=utf-8", busy.Encode(time.Now()))
	return nil
}
