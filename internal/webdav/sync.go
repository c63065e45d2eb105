package webdav

import (
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/webdav/davxml"
)

// serveSync handles the sync-collection report, which returns the changes since a sync token (RFC 6578). If the result
// is truncated, the new token identifies the intermediate state that the client has reached.
func (c *davRequest) serveSync(kind *collectionType, body *davxml.Element) error {
	token, limit, err := parseSyncRequest(body)
	if err != nil {
		return err
	}
	if c.m.readOnly {
		return errPrecondition(http.StatusForbidden, "supported-report") // sync states cannot be stored
	}
	var old []objectVersion
	if token != "" {
		if old, err = c.loadState(c.name, token); err != nil {
			return err
		}
	}
	now, err := c.listStableObjects(c.name)
	if err != nil {
		return err
	}
	changed, now, err := c.diffObjects(c.name, old, now)
	if err != nil {
		return err
	}
	more := len(changed) > limit
	if more {
		changed = changed[:limit]
		now = applyChanges(old, changed)
	}
	if token, err = c.saveState(c.name, now); err != nil {
		return err
	}
	t, err := c.newReportWriter(kind, body)
	if err != nil {
		return err
	}
	for _, e := range changed {
		if err == nil {
			err = t.writeObject(join(c.name, e.base), e.info)
		}
	}
	if more {
		t.writeTruncated()
	}
	t.buf = append(davxml.AppendText(append(t.buf, "<D:sync-token>"...), token), "</D:sync-token>"...)
	return t.finish(err)
}

// applyChanges returns the sync state that results from applying changes to old.
func applyChanges(old, changes []objectVersion) []objectVersion {
	state := slices.DeleteFunc(slices.Clone(old), func(e objectVersion) bool {
		_, found := slices.BinarySearchFunc(changes, e, byBase)
		return found
	})
	for _, e := range changes {
		if e.info != nil {
			state = append(state, e)
		}
	}
	slices.SortFunc(state, byBase)
	return state
}

// parseSyncRequest returns the sync token and result limit of a sync-collection report.
func parseSyncRequest(body *davxml.Element) (token string, limit int, err error) {
	if e := body.Child("sync-token"); e != nil {
		token = strings.TrimSpace(e.Text())
	}
	if e := body.Child("sync-level"); e != nil && strings.TrimSpace(e.Text()) != "1" {
		return "", 0, errPrecondition(http.StatusForbidden, "sync-traversal-supported") // there are no subcollections
	}
	limit, err = parseLimit(body, davxml.Namespace)
	return token, limit, err
}

// parseLimit returns the result limit (nresults) of a report, or maxObjects if it has none.
func parseLimit(body *davxml.Element, space string) (int, error) {
	for _, e := range body.Children() {
		if e.Name != (davxml.Name{Space: space, Local: "limit"}) {
			continue
		}
		for _, n := range e.Children() {
			if n.Name == (davxml.Name{Space: space, Local: "nresults"}) {
				limit, err := strconv.ParseUint(strings.TrimSpace(n.Text()), 10, 31)
				if err != nil || limit == 0 {
					return 0, errStatusText(http.StatusBadRequest, "nresults must be a positive integer")
				}
				return int(limit), nil
			}
		}
	}
	return maxObjects, nil
}
