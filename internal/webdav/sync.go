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
func (c *call) serveSync(kind *bookKind, body *davxml.Element) error {
	token, most, err := syncWanted(body)
	if err != nil {
		return err
	}
	if c.m.readOnly {
		return failCondition(http.StatusForbidden, "supported-report") // sync states cannot be stored
	}
	var old []listed
	if token != "" {
		if old, err = c.loadState(c.name, token); err != nil {
			return err
		}
	}
	now, err := c.settled(c.name)
	if err != nil {
		return err
	}
	changed, now, err := c.difference(c.name, old, now)
	if err != nil {
		return err
	}
	more := len(changed) > most
	if more {
		changed = changed[:most]
		now = advanced(old, changed)
	}
	if token, err = c.keepState(c.name, now); err != nil {
		return err
	}
	t, err := c.reporter(kind, body)
	if err != nil {
		return err
	}
	for _, e := range changed {
		if err == nil {
			err = t.tellEntry(join(c.name, e.base), e.info)
		}
	}
	if more {
		t.tellMore()
	}
	t.buf = append(davxml.AppendText(append(t.buf, "<D:sync-token>"...), token), "</D:sync-token>"...)
	return t.end(err)
}

// applyChanges returns the sync state that results from applying changes to old.
func advanced(old, changes []listed) []listed {
	state := slices.DeleteFunc(slices.Clone(old), func(e listed) bool {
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
func syncWanted(body *davxml.Element) (token string, most int, err error) {
	if e := body.Child("sync-token"); e != nil {
		token = strings.TrimSpace(e.Text())
	}
	if e := body.Child("sync-level"); e != nil && strings.TrimSpace(e.Text()) != "1" {
		return "", 0, failCondition(http.StatusForbidden, "sync-traversal-supported") // there are no subcollections
	}
	most, err = limitOf(body, davxml.Namespace)
	return token, most, err
}

// parseLimit returns the result limit (nresults) of a report, or maxObjects if it has none.
func limitOf(body *davxml.Element, space string) (int, error) {
	for _, e := range body.Children() {
		if e.Name != (davxml.Name{Space: space, Local: "limit"}) {
			continue
		}
		for _, n := range e.Children() {
			if n.Name == (davxml.Name{Space: space, Local: "nresults"}) {
				most, err := strconv.ParseUint(strings.TrimSpace(n.Text()), 10, 31)
				if err != nil || most == 0 {
					return 0, failText(http.StatusBadRequest, "nresults must be a positive integer")
				}
				return int(most), nil
			}
		}
	}
	return mostContents, nil
}
