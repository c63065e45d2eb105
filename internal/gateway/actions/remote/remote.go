// Package remote provides the routing actions that read from and write to external caches: memcached and Redis.
//
// Every operation has a timeout and every reply a size limit. An unavailable server counts as a cache miss, unless the
// rule sets unavailable=closed, in which case the client receives 503.
package remote

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/cohortd/cohort/router"
)

const (
	defaultTimeout = 2 * time.Second  // for the start of a reply, and for each further read
	retryAfter     = time.Second      // Retry-After delay sent when the server is unavailable
	maxValueBytes  = 64 << 20         // max bytes of a value that is read
	maxStoreBytes  = 16 << 20         // max bytes of a body that is stored
	maxIdleConns   = 16               // max idle connections per rule
	idleTimeout    = 30 * time.Second // how long an idle connection stays reusable
	maxLineBytes   = 4 << 10          // max bytes of a reply line
)

// cacheProtocol is the wire protocol of one type of cache server.
type cacheProtocol interface {
	// checkKey returns an error if the server does not accept key.
	checkKey(key string) error
	// get requests an item and reads the reply up to the start of the value. A negative size means a miss.
	get(c *conn, key string) (size int64, err error)
	// readTrailer reads the rest of the reply after the value.
	readTrailer(c *conn) error
	// put stores an item. expires is in seconds; 0 means no expiry.
	put(c *conn, key string, value []byte, expires int64) error
}

// Registry returns the memcached and redis actions.
func Registry() router.Registry {
	actions := map[string]router.ActionBuilder{}
	for name, p := range map[string]cacheProtocol{"memcached": memcachedProtocol{}, "redis": redisProtocol{}} {
		actions[name] = fetch(p, router.Break)
		actions[name+"-continue"] = fetch(p, router.Next)
		actions[name+"store"] = store(p)
		actions[name+"-store"] = store(p)
	}
	return router.Registry{Actions: actions}
}

// serverClient is one rule's client for a cache server. It holds the arguments common to the fetch and store actions,
// and a pool of idle connections.
type serverClient struct {
	action     string
	addr       router.Template
	key        router.Template
	failClosed bool
	timeout    time.Duration
	idle       chan *conn // nil if the address depends on the request
}

func (sc *serverClient) parseArgs(keys map[string]string, s *router.RuleScope) error {
	sc.action = s.Name
	sc.addr = s.ParseTemplate(keys["addr"])
	sc.key = s.ParseTemplate(keys["key"])
	sc.timeout = defaultTimeout

	switch {
	case keys["addr"] == "":
		return errors.New("missing addr=HOST:PORT, or the path of a unix socket")
	case keys["key"] == "":
		return errors.New("missing key=")
	}

	if addr, ok := sc.addr.Constant(); ok {
		if _, err := network(addr); err != nil {
			return err
		}
		sc.idle = make(chan *conn, maxIdleConns)
		s.OnClose(sc.closeIdle)
	}

	switch keys["unavailable"] {
	case "", "open":
	case "closed":
		sc.failClosed = true
	default:
		return fmt.Errorf("unavailable=%s: expected open or closed", keys["unavailable"])
	}

	if text := keys["deadline"]; text != "" {
		d, err := time.ParseDuration(text)
		if err != nil || d <= 0 {
			return fmt.Errorf("deadline=%s: expected a duration such as 500ms", text)
		}
		sc.timeout = d
	}
	return nil
}

func (sc *serverClient) closeIdle() {
	for len(sc.idle) > 0 {
		c := <-sc.idle
		c.Close()
	}
}

func network(addr string) (string, error) {
	if strings.HasPrefix(addr, "/") {
		return "unix", nil
	}
	host, port, err := net.SplitHostPort(addr)
	if _, numeric := strconv.ParseUint(port, 10, 16); err != nil || host == "" || numeric != nil {
		return "", fmt.Errorf("addr=%s: expected HOST:PORT, or the path of a unix socket", addr)
	}
	return "tcp", nil
}

// conn is a connection to a cache server.
type conn struct {
	net.Conn
	r         *bufio.Reader
	reused    bool // taken from the idle pool
	replied   bool // the server has replied during the current operation
	idleSince time.Time
}

// readLine reads one line and strips the line ending.
func (c *conn) readLine() (string, error) {
	var text []byte
	for len(text) < maxLineBytes {
		part, err := c.r.ReadSlice('\n')
		text = append(text, part...)
		if err == nil {
			c.replied = true
			return strings.TrimRight(string(text), "\r\n"), nil
		}
		if !errors.Is(err, bufio.ErrBufferFull) {
			return "", err
		}
	}
	return "", errors.New("cache server reply line is too long")
}

// withConn calls do with a connection. If the server had closed a pooled connection, withConn retries on another, so do
// must be idempotent. do reports whether the connection can be reused.
func (sc *serverClient) withConn(ctx context.Context, r *router.Request, do func(c *conn) (reusable bool, err error)) error {
	for {
		c, err := sc.connect(ctx, r)
		if err != nil {
			return err
		}

		stop := context.AfterFunc(ctx, func() { c.SetDeadline(time.Unix(1, 0)) })
		c.SetDeadline(time.Now().Add(sc.timeout))
		c.replied = false
		reusable, err := do(c)

		stopped := stop()
		if reusable && stopped && err == nil && sc.idle != nil && c.r.Buffered() == 0 {
			c.reused = true
			c.idleSince = time.Now()
			select {
			case sc.idle <- c:
				return nil
			default:
			}
		}
		c.Close()
		if err != nil && c.reused && !c.replied && isConnClosed(err) && ctx.Err() == nil {
			continue
		}
		return err
	}
}

// isConnClosed reports whether err means that the peer closed the connection, as happens after a server restart.
func isConnClosed(err error) bool {
	var op *net.OpError
	return errors.Is(err, io.EOF) || (errors.As(err, &op) && !op.Timeout())
}

func (sc *serverClient) connect(ctx context.Context, r *router.Request) (*conn, error) {
	for {
		select {
		case c := <-sc.idle:
			if time.Since(c.idleSince) < idleTimeout {
				return c, nil
			}
			c.Close()
			continue
		default:
		}

		addr := sc.addr.Expand(r)
		kind, err := network(addr)
		if err != nil {
			return nil, err
		}

		d := net.Dialer{Timeout: sc.timeout}
		raw, err := d.DialContext(ctx, kind, addr)
		if err != nil {
			return nil, err
		}
		return &conn{Conn: raw, r: bufio.NewReader(raw)}, nil
	}
}

// fetch builds memcached:, redis: and their -continue forms, which respond with the cached item if it exists.
func fetch(p cacheProtocol, then router.Verdict) router.ActionBuilder {
	return func(args string, s *router.RuleScope) (router.Action, error) {
		keys, err := s.ParseArgs(args, "addr", "key", "content_type", "content_encoding", "type", "no_offload", "unavailable", "deadline")
		if err != nil {
			return nil, err
		}

		f := &fetchAction{
			cacheProtocol: p,
			then:          then,
			contentType:   cmp.Or(keys["content_type"], "text/html"),
			encoding:      keys["content_encoding"],
		}

		if err := f.serverClient.parseArgs(keys, s); err != nil {
			return nil, err
		}
		return f.run, nil
	}
}

// fetchAction is a compiled memcached: or redis: action.
type fetchAction struct {
	serverClient
	cacheProtocol
	then        router.Verdict
	contentType string
	encoding    string
}

func (f *fetchAction) run(r *router.Request) router.Verdict {
	key := f.key.Expand(r)
	if f.checkKey(key) != nil {
		return router.Next // an invalid key is a miss
	}

	found := false
	err := f.withConn(r.Context(), r, func(c *conn) (reusable bool, err error) {
		size, err := f.get(c, key)
		switch {
		case err != nil:
			return false, err
		case size < 0:
			return true, nil
		case size > maxValueBytes:
			return false, fmt.Errorf("item size %d exceeds the limit of %d bytes", size, maxValueBytes)
		}
		found = true
		f.send(r, c, size)
		return true, f.readTrailer(c)
	})
	switch {
	case found && err != nil:
		r.LogError(f.wrapError(err)) // the response is complete; only the server connection is lost
		return f.then
	case found:
		return f.then
	case err == nil:
		return router.Next
	case f.failClosed:
		return r.Fail(&router.StatusError{Status: http.StatusServiceUnavailable, RetryAfter: retryAfter, Err: f.wrapError(err)})
	}

	r.LogError(f.wrapError(err))
	return router.Next
}

func (sc *serverClient) wrapError(err error) error { return fmt.Errorf("%s: %w", sc.action, err) }

// send streams the item to the client without buffering it. If the item is truncated, send aborts the client's
// connection, so that the response does not appear complete.
func (f *fetchAction) send(r *router.Request, c *conn, size int64) {
	r.StartResponse(http.StatusOK, "")
	header := r.Header()
	header.Set("Content-Type", f.contentType)
	header.Set("Content-Length", strconv.FormatInt(size, 10))
	if f.encoding != "" {
		header.Set("Content-Encoding", f.encoding)
	}

	if size == 0 {
		return
	}
	if _, err := io.CopyN(struct{ io.Writer }{r}, &timeoutReader{c, f.timeout}, size); err != nil {
		c.Close()
		r.Abort(f.wrapError(err))
	}
}

// timeoutReader renews the read deadline before each network read.
type timeoutReader struct {
	*conn
	timeout time.Duration
}

func (r *timeoutReader) Read(b []byte) (int, error) {
	if r.r.Buffered() == 0 {
		r.SetReadDeadline(time.Now().Add(r.timeout))
	}
	return r.r.Read(b)
}

// store builds memcachedstore: and redisstore:, which store the body of a 200 response after it has been sent
// completely. A body whose Content-Encoding differs from the rule's is skipped, because the fetch actions would serve
// it with the wrong header. A storage error is only logged, because the client already has its response.
func store(p cacheProtocol) router.ActionBuilder {
	return func(args string, s *router.RuleScope) (router.Action, error) {
		keys, err := s.ParseArgs(args, "addr", "key", "expires", "content_encoding", "deadline")
		if err != nil {
			return nil, err
		}

		client := &serverClient{}
		if err := client.parseArgs(keys, s); err != nil {
			return nil, err
		}

		expires, err := strconv.ParseInt(cmp.Or(keys["expires"], "0"), 10, 32)
		if err != nil || expires < 0 {
			return nil, fmt.Errorf("expires=%s: expected a number of seconds", keys["expires"])
		}

		return func(r *router.Request) router.Verdict {
			key := client.key.Expand(r)
			if err := p.checkKey(key); err != nil {
				r.LogError(client.wrapError(err))
				return router.Next
			}

			coding := r.TrackEncoding()
			r.CaptureBody(maxStoreBytes, func(body []byte) error {
				if r.Status() != http.StatusOK || len(body) == 0 || coding() != keys["content_encoding"] {
					return nil
				}

				// The client may disconnect as soon as it has the response, so ignore cancellation.
				ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), client.timeout)
				defer cancel()
				err := client.withConn(ctx, r, func(c *conn) (bool, error) {
					err := p.put(c, key, body, expires)
					return err == nil, err
				})
				if err != nil {
					r.LogError(client.wrapError(err))
				}
				return nil
			})
			return router.Next
		}, nil
	}
}
