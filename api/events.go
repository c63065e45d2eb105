package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// EventsRequest selects events of the cluster's history. The zero value selects all.
type EventsRequest struct {
	Since time.Time // only events at or after this time
	After uint64    // only events with a higher Seq; see EventList.Cursor
}

// EventList is the response of GET /v1/events.
type EventList struct {
	Events []Event `json:"events"` // in the order of Seq
	Cursor uint64  `json:"cursor"` // pass it as EventsRequest.After to get only later events
	Stale  bool    `json:"stale"`  // this is the node's local copy, because it has no quorum; recent events may be missing
}

// Event is one entry of the cluster's history. Nodes are given by name. Fields that do not apply to a kind are empty.
type Event struct {
	Seq     uint64    `json:"seq"` // increases with each event, and is the same on every node
	Time    time.Time `json:"time"`
	Kind    string    `json:"kind"`           // such as "lord-changed" or "drain"
	Message string    `json:"message"`        // for display; its wording may change
	Node    string    `json:"node,omitempty"` // the node concerned
	Legion  string    `json:"legion,omitempty"`
	Daemon  string    `json:"daemon,omitempty"`
	Lock    string    `json:"lock,omitempty"`
	Job     string    `json:"job,omitempty"`   // the cron job concerned
	Epoch   uint64    `json:"epoch,omitempty"` // of the new lord, the daemon or the lock
	Count   uint64    `json:"count,omitempty"` // number of occurrences that an event about a daemon or lock summarizes
	Detail  string    `json:"detail,omitempty"`

	OldLord  string        `json:"old_lord,omitempty"`
	NewLord  string        `json:"new_lord,omitempty"`
	OldEpoch uint64        `json:"old_epoch,omitempty"`
	Cause    string        `json:"cause,omitempty"`  // why the old lord's epoch ended, such as "step-down" or "crash"
	Gap      time.Duration `json:"gap_ns,omitempty"` // time without a lord before Time
}

// ParseSince parses the start of a period: a duration before now such as "12h", or a time in RFC 3339 format.
//
// Unstable: see the package documentation.
func ParseSince(text string, now time.Time) (time.Time, error) {
	if d, err := time.ParseDuration(text); err == nil && d >= 0 {
		return now.Add(-d), nil
	}
	t, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return t, fmt.Errorf("invalid time %q: expected a duration such as 12h, or a time such as 2026-01-02T15:04:05Z", text)
	}
	return t, nil
}

// Events returns events of the cluster's history. To follow it, repeat the call with the last response's cursor.
func (c *Client) Events(ctx context.Context, r EventsRequest) (EventList, error) {
	var list EventList
	q := url.Values{"after": {strconv.FormatUint(r.After, 10)}}
	if !r.Since.IsZero() {
		q.Set("since", r.Since.UTC().Format(time.RFC3339Nano))
	}
	err := c.do(ctx, DefaultTimeout, http.MethodGet, "/v1/events?"+q.Encode(), nil, &list)
	return list, err
}
