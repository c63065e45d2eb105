package api

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// DefaultLogLines is the number of lines that a request for a daemon's output returns unless it specifies one.
const DefaultLogLines = 100

// DefaultSettle is how long a restart or a rollout requires a new process to stay healthy, unless the request says otherwise.
const DefaultSettle = 10 * time.Second

// DaemonList is the response of GET /v1/daemons and of a restart.
type DaemonList struct {
	Daemons     []Daemon          `json:"daemons"`           // sorted by name and node; after a restart, in its order
	Unreachable []UnreachableNode `json:"unreachable"`       // nodes whose daemons are missing from the list
	Skipped     []UnreachableNode `json:"skipped,omitempty"` // clients that are down or stopping, and cannot be lord
	Notices     []Notice          `json:"notices,omitempty"` // after a restart: "daemon-killed" for each process that did not stop in time
}

// UnreachableNode is a member of the cluster that did not respond.
type UnreachableNode struct {
	Node  string `json:"node"`
	Error string `json:"error"`
}

// DaemonLogsRequest selects output of a daemon.
type DaemonLogsRequest struct {
	Name   string
	Node   string // empty for all nodes
	Lines  int    // number of most recent lines; ignored if Cursor is set
	Cursor string // from the previous response, to get all lines since then
}

// DaemonLogs is the response of GET /v1/daemons/NAME/logs.
type DaemonLogs struct {
	Lines       []LogLine         `json:"lines"` // oldest first
	Cursor      string            `json:"cursor"`
	Unreachable []UnreachableNode `json:"unreachable"`
	Skipped     []UnreachableNode `json:"skipped,omitempty"`   // as in DaemonList
	Truncated   []string          `json:"truncated,omitempty"` // nodes that had to leave out some of the requested lines
}

// LogLine is one line of a daemon's output.
type LogLine struct {
	Time   time.Time `json:"time"` // when its node received it
	Node   string    `json:"node"`
	Stream string    `json:"stream"` // "stdout" or "stderr"
	Text   string    `json:"text"`
}

// Daemons returns the daemons of the whole cluster. A node that does not respond is not an error; see the response.
func (c *Client) Daemons(ctx context.Context) (DaemonList, error) {
	var list DaemonList
	err := c.do(ctx, DefaultTimeout, http.MethodGet, "/v1/daemons", nil, &list)
	return list, err
}

// DaemonLogs returns recent output of a daemon. To follow the output, repeat the call with the last response's cursor.
func (c *Client) DaemonLogs(ctx context.Context, r DaemonLogsRequest) (DaemonLogs, error) {
	var logs DaemonLogs
	q := url.Values{"node": {r.Node}, "n": {strconv.Itoa(r.Lines)}, "cursor": {r.Cursor}}
	err := c.do(ctx, DefaultTimeout, http.MethodGet, "/v1/daemons/"+url.PathEscape(r.Name)+"/logs?"+q.Encode(), nil, &logs)
	return logs, err
}

// RestartDaemonRequest is the argument of [Client.RestartDaemon].
type RestartDaemonRequest struct {
	Name string // of a daemon, or of an application or mule with all its instances
	Node string // empty for all nodes

	// Settle is how long each new process must stay healthy before the next one is restarted. If it is nil, DefaultSettle
	// applies. If it points to 0, the restart does not wait for health, and continues after a failure.
	Settle *time.Duration
}

// RestartDaemon restarts the processes of a daemon one at a time, and returns the new ones. It stops at the first that
// does not become healthy, with an error of the kind [Failed]. The kind is [Conflict] if another restart of the daemon or
// a rollout is in progress. Once ctx is canceled, no further process is restarted.
func (c *Client) RestartDaemon(ctx context.Context, r RestartDaemonRequest) (DaemonList, error) {
	q := url.Values{"node": {r.Node}}
	if r.Settle != nil {
		q.Set("settle", r.Settle.String())
	}

	var list DaemonList
	err := c.postAndWait(ctx, "/v1/daemons/"+url.PathEscape(r.Name)+"/restart?"+q.Encode(), nil, &list)
	return list, err
}
