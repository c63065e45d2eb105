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
func (c *call) serveFreeBusy(kind *bookKind, body *davxml.Element) error {
	r := &filterReader{kind: kind}
	parts, err := r.parts(body)
	if err != nil || len(parts) != 1 || parts[0].Name.Local != "time-range" {
		return failText(http.StatusBadRequest, "free-busy-query must contain exactly one time-range")
	}
	times, floating, err := c.span(kind, body, parts[0])
	if err != nil {
		return err
	}
	all, err := c.contents(c.name)
	if err != nil {
		return err
	}
	busy := vobject.NewBusy(*times, floating)
	for _, e := range all {
		text, _, err := c.readEntry(join(c.name, e.base))
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
			continue
		}
		if err != nil {
			return err
		}
		if err := c.r.Context().Err(); err != nil {
			return err
		}
		if entry, _, err := kind.read(text); err == nil && !busy.Add(entry) {
			return failCondition(http.StatusInsufficientStorage, "number-of-matches-within-limits")
		}
	}
	c.send(http.StatusOK, "text/calendar; charset=utf-8", busy.Text(time.Now()))
	return nil
}
