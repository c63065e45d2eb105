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

// DaemonList is the response of GET /v1/daemons and of a restart.
type DaemonList struct {
	Daemons     []Daemon          `json:"daemons"`           // sorted by name and node
	Unreachable []UnreachableNode `json:"unreachable"`       // nodes whose daemons are missing from the list
	Skipped     []UnreachableNode `json:"skipped,omitempty"` // clients that are down or stopping, and cannot be lord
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

// RestartDaemon restarts a daemon wherever it runs, or only on node if that is not empty. It waits for the restart, and
// returns the new processes.
func (c *Client) RestartDaemon(ctx context.Context, name, node string) (DaemonList, error) {
	var list DaemonList
	err := c.postAndWait(ctx, "/v1/daemons/"+url.PathEscape(name)+"/restart?node="+url.QueryEscape(node), nil, &list)
	return list, err
}
