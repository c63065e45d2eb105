package api

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unicode/utf8"
)

// SocketName is the file name of the admin socket in a node's data directory.
const SocketName = "cohort.sock"

// The time that a node allows for a request. Without a quorum, it then returns an error instead of hanging.
const (
	DefaultTimeout  = 5 * time.Second
	LimitTimeout    = 6 * time.Second  // limit operations, which wait up to 5 seconds for an election
	TestTimeout     = 30 * time.Second // authentication and alarm tests, which wait for remote servers
	HandoverTimeout = time.Minute      // operations that wait for daemons to stop, such as drain; longer if the stop may take longer
	BackupTimeout   = 10 * time.Minute // includes the transfer
)

// clientTimeoutMargin is added to the server's timeout to obtain the client's. The client needs its own timeout because
// a node that is paused (SIGSTOP) or swapping accepts connections but never responds.
const clientTimeoutMargin = 2 * time.Second

const (
	maxResponseBytes = 64 << 20         // of a JSON response that the client reads
	connectTimeout   = 2 * time.Second  // for TCP and for TLS, if there is another node to try
	notReadyWindow   = 15 * time.Second // for which a limit request is repeated while the nodes reload
)

// Client calls the admin API. It is safe for concurrent use, and does not need to be closed.
//
// All errors are of type [*Error]. If the node does not respond or ctx is done, the kind is [Unreachable]. Every call
// has a timeout even if ctx has none: 2 seconds more than the server's, which is 5 seconds unless the method says
// otherwise. A call that waits for a limit or for programs to stop lasts as long as the node allows, provided that the
// node responds to other calls.
type Client struct {
	dir       string       // empty for the network API
	socket    string       // file name in dir
	urls      []string     // of the nodes
	preferred atomic.Int64 // index of the URL to try first
	token     string
	http      http.Client
}

// NewClient returns a client for the node whose data directory is dir. It does not connect until the first call.
func NewClient(dir string) *Client {
	return newClient(dir, SocketName)
}

// NewDialingClient is like [NewClient], but calls dial for each connection to the socket in dir, for example to check the
// peer's credentials. If dial returns an error, the call fails without sending anything.
//
// Unstable: see the package documentation.
func NewDialingClient(dir string, dial func(context.Context) (net.Conn, error)) *Client {
	c := NewClient(dir)
	c.http.Transport = &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			conn, err := dial(ctx)
			if err != nil && !errors.As(err, new(*net.OpError)) {
				err = &net.OpError{Op: "dial", Net: "unix", Err: err}
			}
			return conn, err
		},
	}
	return c
}

// NewSocketClient returns a client for the Unix socket at path, such as a node's app socket.
func NewSocketClient(path string) *Client {
	return newClient(filepath.Dir(path), filepath.Base(path))
}

func newClient(dir, socket string) *Client {
	c := &Client{dir: dir, socket: socket, urls: []string{"http://node"}}
	c.http.Transport = &http.Transport{DialContext: c.dial, DisableKeepAlives: true}
	return c
}

// NewNetworkClient returns a client for the network API of one cluster. Each URL has the form https://HOST:PORT or
// http://HOST:PORT. tlsConfig may be nil. The client uses no proxy and follows no redirects.
//
// The client uses one node until that node fails. A call then continues on the next node if it was certainly not
// applied, or if it is a read or a settlement. [Client.Status] and caches with scope=node belong to the node in use.
func NewNetworkClient(urls []string, token string, tlsConfig *tls.Config) (*Client, error) {
	if len(urls) == 0 || token == "" || strings.ContainsFunc(token, func(r rune) bool { return r < '!' || r > '~' }) {
		return nil, Errorf(BadRequest, "the network API requires a URL, and a token of printable ASCII characters without spaces")
	}

	c := &Client{token: token}
	for i, text := range urls {
		u, err := url.Parse(text)
		if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" || strings.TrimSuffix(text, "/") != u.Scheme+"://"+u.Host {
			return nil, Errorf(BadRequest, "URL %d must have the form http://HOST:PORT or https://HOST:PORT", i+1)
		}
		c.urls = append(c.urls, u.Scheme+"://"+u.Host)
	}

	dialer := net.Dialer{Timeout: notReadyWindow} // a node that reloads delays new connections
	if len(urls) > 1 {
		dialer.Timeout = connectTimeout
	}

	c.http.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	c.http.Transport = newConnPool(&http.Transport{
		DialContext: dialer.DialContext, TLSClientConfig: tlsConfig.Clone(), TLSHandshakeTimeout: dialer.Timeout,
	})
	return c, nil
}

// dial connects through /proc/self/fd, so that the path fits the 108 bytes of sockaddr_un however long c.dir is.
func (c *Client) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	dir, err := os.Open(c.dir)
	if err != nil {
		return nil, err
	}
	defer dir.Close()

	return new(net.Dialer).DialContext(ctx, "unix", fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), c.socket))
}

// Status returns the node's view of itself and of the cluster. It does not need a quorum.
func (c *Client) Status(ctx context.Context) (Status, error) {
	var s Status
	err := c.do(ctx, DefaultTimeout, http.MethodGet, "/v1/status", nil, &s)
	return s, err
}

// Cache performs one cache operation. After an error of kind [NoQuorum] or [Unreachable], a write may still have been
// applied.
func (c *Client) Cache(ctx context.Context, r CacheRequest) (CacheResponse, error) {
	var response CacheResponse
	if err := checkUTF8(r.Key, r.Cache); err != nil {
		return response, err
	}
	read := r.Verb == "get" || r.Verb == "exists"
	err := c.call(ctx, request{timeout: DefaultTimeout, method: http.MethodPost, path: "/v1/cache", body: r, into: &response, idempotent: read})
	return response, err
}

// checkUTF8 returns a BadRequest error if any string is not valid UTF-8. JSON encoding would replace the invalid bytes
// and so silently change a key or user name.
func checkUTF8(all ...string) error {
	for _, text := range all {
		if !utf8.ValidString(text) {
			return &Error{BadRequest, fmt.Sprintf("%q is not valid UTF-8, which JSON requires", text)}
		}
	}
	return nil
}

// Drain, if on is true, hands over all of the node's leadership roles and waits for other nodes to take
// them. The node stays ineligible, even across restarts, until Drain is called with on set to false. The node
// refuses to drain if the cluster is degraded and stopping the node would lose a quorum.
//
// The response says what the drain did to the node's locks. If on is false, o is ignored.
func (c *Client) Drain(ctx context.Context, on bool, o DrainOptions) (DrainResponse, error) {
	query := url.Values{}
	if !on {
		query.Set("off", "1")
	}
	if on && o.Force {
		query.Set("force", "1")
	}
	if on && o.Wait != 0 {
		query.Set("wait", o.Wait.String())
	}

	var r DrainResponse
	err := c.postAndWait(ctx, "/v1/drain?"+query.Encode(), nil, &r)
	return r, err
}

// DrainOptions modifies a drain.
type DrainOptions struct {
	Force bool // drain even if stopping the node would lose a quorum

	// Wait is how long the node's lock holders and legion cron jobs may finish before they are stopped. If it is 0, lock
	// holders are stopped at once, and cron jobs have DrainJobWait. Once the jobs that were running at first have ended, the
	// node then starts no more.
	Wait time.Duration
}

// Durations for DrainOptions.Wait.
const (
	NoDrainWait  = time.Nanosecond    // stops cron jobs at once
	DrainJobWait = time.Hour          // for running cron jobs, if Wait is 0
	MaxDrainWait = 7 * 24 * time.Hour // the maximum
)

// StepDown hands a legion over to the node to, given by name or ID, or to the next best member if to is "". It waits
// until the lord hooks of that node have succeeded. The new lord stays until it fails, or until the next StepDown or
// ClearLegion. If to is [LegionMember.Barred], StepDown ends its bar, and the legion need not have a lord.
func (c *Client) StepDown(ctx context.Context, legion, to string) (StepDownResponse, error) {
	path := "/v1/legions/" + url.PathEscape(legion) + "/step-down"
	if to != "" {
		path += "?to=" + url.QueryEscape(to)
	}

	var r StepDownResponse
	err := c.postAndWait(ctx, path, nil, &r)
	return r, err
}

// MaintainLegion stops, starts, pauses or resumes a legion in the whole cluster. [StopLegion] waits until the lord has
// stopped or its lease has expired.
func (c *Client) MaintainLegion(ctx context.Context, legion string, action LegionAction) (MaintenanceResponse, error) {
	var r MaintenanceResponse
	err := c.postAndWait(ctx, "/v1/legions/"+url.PathEscape(legion)+"/"+string(action), nil, &r)
	return r, err
}

// ClearLegion deletes a legion's hold-downs and the result of its last step-down, so that valor decides again.
func (c *Client) ClearLegion(ctx context.Context, legion string) (ClearLegionResponse, error) {
	var r ClearLegionResponse
	err := c.do(ctx, DefaultTimeout, http.MethodPost, "/v1/legions/"+url.PathEscape(legion)+"/clear", nil, &r)
	return r, err
}

// Forget removes a permanently lost node, given by name or ID, from the Raft groups. It fails if that node is alive.
func (c *Client) Forget(ctx context.Context, node string) (ForgetResponse, error) {
	var r ForgetResponse
	err := c.do(ctx, DefaultTimeout, http.MethodPost, "/v1/members/"+url.PathEscape(node)+"/forget", nil, &r)
	return r, err
}

// CronHistory returns the recent runs of a cron job, newest first. For a legion's job, it includes runs on all nodes.
func (c *Client) CronHistory(ctx context.Context, job string) ([]CronRun, error) {
	var runs []CronRun
	err := c.do(ctx, DefaultTimeout, http.MethodGet, "/v1/crons/"+url.PathEscape(job)+"/runs", nil, &runs)
	return runs, err
}

// StartCronJob starts a cron job now and returns without waiting for it. Poll [Client.CronHistory] for the result.
func (c *Client) StartCronJob(ctx context.Context, job string) (CronRun, error) {
	var run CronRun
	err := c.do(ctx, DefaultTimeout, http.MethodPost, "/v1/crons/"+url.PathEscape(job)+"/run", nil, &run)
	return run, err
}

// SetCronJobDisabled disables or enables the scheduled runs of a cron job on all nodes.
func (c *Client) SetCronJobDisabled(ctx context.Context, job string, disabled bool) (CronJob, error) {
	action := "/enable"
	if disabled {
		action = "/disable"
	}
	var out CronJob
	err := c.do(ctx, DefaultTimeout, http.MethodPost, "/v1/crons/"+url.PathEscape(job)+action, nil, &out)
	return out, err
}

// Upgrade starts an in-place upgrade or a configuration reload. It returns once the node has validated the new binary
// and configuration. Poll [Client.Status] for completion.
//
// Unstable: see the package documentation.
func (c *Client) Upgrade(ctx context.Context, r UpgradeRequest) (UpgradeAccepted, error) {
	path := "/v1/upgrade"
	if r.LameDuck != 0 {
		path += "?" + url.Values{"lame_duck": {r.LameDuck.String()}}.Encode()
	}

	var u UpgradeAccepted
	err := c.postAndWait(ctx, path, r, &u)
	return u, err
}

// TestAuth tests credentials against the node's authentication rules, waiting up to 30 seconds. A rejected login is not
// an error; see the response.
func (c *Client) TestAuth(ctx context.Context, r AuthTestRequest) (AuthTestResponse, error) {
	var t AuthTestResponse
	if err := checkUTF8(r.Route, r.User); err != nil {
		return t, err
	}
	err := c.do(ctx, TestTimeout, http.MethodPost, "/v1/auth/test", r, &t)
	return t, err
}

// RaiseAlarm raises the named alarm with the given text. It does not wait for delivery.
func (c *Client) RaiseAlarm(ctx context.Context, name, text string) error {
	if err := checkUTF8(name, text); err != nil {
		return err
	}
	return c.do(ctx, DefaultTimeout, http.MethodPost, "/v1/alarms/"+url.PathEscape(name), AlarmRequest{text}, nil)
}

// TestAlarm sends a test message through the named alarm and waits up to 30 seconds. It returns an error if delivery
// fails.
func (c *Client) TestAlarm(ctx context.Context, name string) error {
	_, err := c.TestAlarmDelivery(ctx, name)
	return err
}

// TestAlarmDelivery is like [Client.TestAlarm], and also returns the mail recipients that deferred the message.
//
// Unstable: see the package documentation.
func (c *Client) TestAlarmDelivery(ctx context.Context, name string) (AlarmResponse, error) {
	var resp AlarmResponse
	err := c.do(ctx, TestTimeout, http.MethodPost, "/v1/alarms/"+url.PathEscape(name)+"/test", nil, &resp)
	return resp, err
}

// Backup writes a tar archive of the cluster's committed state to w, taking up to 10 minutes. If stale is true, it
// writes this node's copy of the state and needs no quorum. After an error, w may hold a partial archive.
func (c *Client) Backup(ctx context.Context, w io.Writer, stale bool) error {
	path := "/v1/backup"
	if stale {
		path += "?stale=1"
	}
	return c.call(ctx, request{timeout: BackupTimeout, method: http.MethodGet, path: path, into: w})
}

// request describes one call of the API.
type request struct {
	method, path string
	body         any // sent as JSON; may be nil. The route must read it before it acts; see connpool.go.
	into         any // an io.Writer for the response, a pointer for its JSON value, or nil
	timeout      time.Duration
	probe        bool           // keep waiting after the timeout while the node responds to other requests
	idempotent   bool           // may be sent to another node although it may have been applied
	awaitReady   bool           // repeat it while the nodes are not ready
	wait         *time.Duration // a field of body that is reduced by the time spent on failed attempts; may be nil
}

// postAndWait is like do, for an operation that waits for programs to stop. Only the node knows how long that may take.
func (c *Client) postAndWait(ctx context.Context, path string, body, into any) error {
	if len(c.urls) > 1 && (strings.HasPrefix(path, "/v1/drain") || strings.HasPrefix(path, "/v1/leave")) {
		return Errorf(BadRequest, "%s acts on the node that receives it: use a client with one URL", path)
	}
	return c.call(ctx, request{timeout: HandoverTimeout, method: http.MethodPost, path: path, body: body, into: into, probe: true})
}

// do sends body as JSON and decodes the response into the value that into points to. Either may be nil.
func (c *Client) do(ctx context.Context, timeout time.Duration, method, path string, body, into any) error {
	return c.call(ctx, request{timeout: timeout, method: method, path: path, body: body, into: into, idempotent: method == http.MethodGet})
}

// call sends r to one node after another, until one responds or another attempt could apply r twice.
func (c *Client) call(ctx context.Context, r request) error {
	var giveUp time.Time
	waitEnd := time.Now().Add(*cmp.Or(r.wait, new(time.Duration)))
	for {
		var failure *Error
		first := c.preferred.Load()
		count := int64(len(c.urls))
		for i := range count {
			node := (first + i) % count
			if r.wait != nil && *r.wait > 0 && (i > 0 || !giveUp.IsZero()) {
				*r.wait = max(0, time.Until(waitEnd))
			}

			sent, err := c.attempt(ctx, c.urls[node], r)
			if err == nil {
				return nil
			}
			if err.Kind.HTTPStatus() < http.StatusInternalServerError {
				return err // every node would respond alike
			}

			c.preferred.CompareAndSwap(node, (node+1)%count)
			if ctx.Err() != nil || (sent && err.Kind != NotReady && !r.idempotent) {
				return err
			}

			if failure == nil || failure.Kind != NotReady {
				failure = err
			}
		}

		if giveUp.IsZero() {
			giveUp = time.Now().Add(max(0, time.Until(waitEnd)) + notReadyWindow)
		}
		if !r.awaitReady || failure.Kind != NotReady || time.Now().After(giveUp) {
			return failure
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// attempt sends r to the node at base. If sent is false, the node has certainly not received it.
func (c *Client) attempt(ctx context.Context, base string, r request) (sent bool, err *Error) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(r.timeout+clientTimeoutMargin, func() { cancel(context.DeadlineExceeded) })
	defer watchdog.Stop()

	if r.probe {
		wg.Go(func() {
			for pause := r.timeout - DefaultTimeout; ; pause = DefaultTimeout {
				select {
				case <-ctx.Done():
					return
				case <-time.After(pause):
				}
				if _, err := c.send(ctx, base, request{method: http.MethodGet, path: "/v1/token"}); err == nil || err.Kind != Unreachable {
					watchdog.Reset(2*DefaultTimeout + clientTimeoutMargin) // the pause, and the timeout of the next probe
				}
			}
		})
	}
	return c.send(ctx, base, r)
}

// send performs one HTTP exchange with the node at base. Its results are those of attempt.
func (c *Client) send(ctx context.Context, base string, r request) (sent bool, _ *Error) {
	var body []byte
	if r.body != nil {
		var err error
		if body, err = json.Marshal(r.body); err != nil {
			return false, &Error{BadRequest, err.Error()}
		}
	}

	req, err := http.NewRequestWithContext(ctx, r.method, base+r.path, bytes.NewReader(body))
	if err != nil {
		return false, &Error{BadRequest, err.Error()}
	}

	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}

	resp, err := c.http.Do(req)
	if err != nil {
		_, notSent := errors.AsType[notSentError](err)
		return !notSent, c.unreachable(ctx, base, err)
	}
	defer resp.Body.Close()
	return true, c.readResponse(ctx, base, resp, r.into)
}

// readResponse stores the body of resp in into, which is that of a request, or returns the error that resp reports.
func (c *Client) readResponse(ctx context.Context, base string, resp *http.Response, into any) *Error {
	if w, ok := into.(io.Writer); ok && resp.StatusCode == http.StatusOK {
		if _, err := io.Copy(w, resp.Body); err != nil {
			return Errorf(Failed, "download backup: %v", err)
		}
		return nil
	}

	data, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	if err != nil {
		return c.unreachable(ctx, base, err)
	}

	if resp.StatusCode != http.StatusOK {
		e := &Error{}
		if err := json.Unmarshal(data, e); err != nil || e.Message == "" || e.Kind == "" {
			return &Error{Failed, "unexpected response from node: " + resp.Status}
		}
		return e
	}

	if into == nil {
		return nil
	}
	if err := json.Unmarshal(data, into); err != nil {
		return Errorf(Failed, "decode response from node: %v", err)
	}
	return nil
}

// unreachable converts a transport error to an Unreachable error that explains the likely cause.
func (c *Client) unreachable(ctx context.Context, base string, err error) *Error {
	var dial *net.OpError
	timedOut := errors.Is(context.Cause(ctx), context.DeadlineExceeded)
	text := fmt.Sprintf("lost the connection to the node in %s before it responded: %v", c.dir, err)
	switch {
	case c.token != "":
		text = fmt.Sprintf("no response from the node at %s: %v", base, err)
	case errors.Is(ctx.Err(), context.Canceled) && !timedOut:
		text = fmt.Sprintf("stopped waiting for the node in %s: %v", c.dir, ctx.Err())
	case c.socket != SocketName && errors.Is(err, fs.ErrPermission):
		text = fmt.Sprintf("permission denied: join the group that owns %s", filepath.Join(c.dir, c.socket))
	case c.socket != SocketName && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED)):
		text = fmt.Sprintf("no node is listening on %s: start it, or check its app-socket option", filepath.Join(c.dir, c.socket))
	case errors.Is(err, fs.ErrPermission):
		text = fmt.Sprintf("permission denied: only the node's user and root can access the node in %s", c.dir)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, syscall.ENOTDIR):
		text = fmt.Sprintf("no node is running with data in %s: start it, or select another directory with --data", c.dir)
	case errors.As(err, &dial) && dial.Op == "dial":
		text = fmt.Sprintf("connect to the node in %s: %v", c.dir, dial.Err)
	case timedOut, errors.Is(err, context.DeadlineExceeded):
		text = fmt.Sprintf("timed out waiting for the node in %s: it may be paused, or its machine overloaded", c.dir)
	}
	return &Error{Unreachable, text}
}
