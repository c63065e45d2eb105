// Package remote lets rules read from and write to caches that are not cohort's: memcached and redis.
//
// Every wait has a deadline and every answer a bound. A server that does not answer is as good as one without
// the item, unless the rule says unavailable=closed: then the client is answered 503.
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
	deadline    = 2 * time.Second  // for an answer to begin, and for each piece of it to come
	retryAfter  = time.Second      // what a client is told when the server does not answer
	largest     = 64 << 20         // bytes of a value that is read
	largestPut  = 16 << 20         // bytes of a body that is stored
	keepIdle    = 16               // connections to one server that wait for the next request
	idleTimeout = 30 * time.Second // how long they do
	longestLine = 4 << 10          // bytes of a line that a server answers
)

// protocol is how one kind of server is spoken to.
type protocol interface {
	// check refuses a key that no item can have.
	check(key string) error
	// get asks for the item and reads up to its first byte. A size below 0 says that there is none.
	get(c *conn, key string) (size int64, err error)
	// end reads what comes behind the item.
	end(c *conn) error
	// put stores an item; expires is in whole seconds, 0 is for ever.
	put(c *conn, key string, value []byte, expires int64) error
}

// Menu is what rules can name.
func Menu() router.Menu {
	actions := map[string]router.Builder{}
	for name, p := range map[string]protocol{"memcached": memcached{}, "redis": redis{}} {
		actions[name] = fetch(p, router.Break)
		actions[name+"-continue"] = fetch(p, router.Next)
		actions[name+"store"] = store(p)
		actions[name+"-store"] = store(p)
	}
	return router.Menu{Actions: actions}
}

// target is what both kinds of actions say: the server, the key, and what if it does not answer.
type target struct {
	what   string
	addr   router.Text
	key    router.Text
	closed bool
	wait   time.Duration
	idle   chan *conn // nil: the address is another for each request
}

func (t *target) read(keys map[string]string, s *router.Scope) error {
	t.what, t.addr, t.key, t.wait = s.Action, s.Text(keys["addr"]), s.Text(keys["key"]), deadline
	switch {
	case keys["addr"] == "":
		return errors.New("it needs addr=HOST:PORT, or the path of a unix socket")
	case keys["key"] == "":
		return errors.New("it needs key=")
	}
	if addr, ok := t.addr.Constant(); ok {
		if _, err := network(addr); err != nil {
			return err
		}
		t.idle = make(chan *conn, keepIdle)
	}
	switch keys["unavailable"] {
	case "", "open":
	case "closed":
		t.closed = true
	default:
		return fmt.Errorf("unavailable=%s: it is open or closed", keys["unavailable"])
	}
	if text := keys["deadline"]; text != "" {
		d, err := time.ParseDuration(text)
		if err != nil || d <= 0 {
			return fmt.Errorf("deadline=%s: it is a time such as 500ms", text)
		}
		t.wait = d
	}
	return nil
}

func network(addr string) (string, error) {
	if strings.HasPrefix(addr, "/") {
		return "unix", nil
	}
	host, port, err := net.SplitHostPort(addr)
	if _, numeric := strconv.ParseUint(port, 10, 16); err != nil || host == "" || numeric != nil {
		return "", fmt.Errorf("addr=%s: it is HOST:PORT, or the path of a unix socket", addr)
	}
	return "tcp", nil
}

// conn is a connection to a server.
type conn struct {
	net.Conn
	r    *bufio.Reader
	used bool // it has served an earlier request
	told bool // it has answered something to this one
	idle time.Time
}

// line reads one line, without its end.
func (c *conn) line() (string, error) {
	var text []byte
	for len(text) < longestLine {
		part, err := c.r.ReadSlice('\n')
		text = append(text, part...)
		if err == nil {
			c.told = true
			return strings.TrimRight(string(text), "\r\n"), nil
		}
		if !errors.Is(err, bufio.ErrBufferFull) {
			return "", err
		}
	}
	return "", errors.New("the server's answer has no end")
}

// with calls do on a connection. One that waited too long may have been closed by the server: then it is done
// once more on a new one, for which do must be harmless twice. do says whether the connection may be used
// again.
func (t *target) with(ctx context.Context, r *router.Request, do func(c *conn) (again bool, err error)) error {
	for {
		c, err := t.connect(ctx, r)
		if err != nil {
			return err
		}
		stop := context.AfterFunc(ctx, func() { c.SetDeadline(time.Unix(1, 0)) })
		c.SetDeadline(time.Now().Add(t.wait))
		c.told = false
		again, err := do(c)
		stopped := stop()
		if again && stopped && err == nil && t.idle != nil && c.r.Buffered() == 0 {
			c.used, c.idle = true, time.Now()
			select {
			case t.idle <- c:
				return nil
			default:
			}
		}
		c.Close()
		if err != nil && c.used && !c.told && isCut(err) && ctx.Err() == nil {
			continue
		}
		return err
	}
}

// isCut says whether a connection ended before anything came: how a server that was restarted looks.
func isCut(err error) bool {
	var op *net.OpError
	return errors.Is(err, io.EOF) || errors.As(err, &op) && !op.Timeout()
}

func (t *target) connect(ctx context.Context, r *router.Request) (*conn, error) {
	for {
		select {
		case c := <-t.idle:
			if time.Since(c.idle) < idleTimeout {
				return c, nil
			}
			c.Close()
			continue
		default:
		}
		addr := t.addr.Expand(r)
		kind, err := network(addr)
		if err != nil {
			return nil, err
		}
		d := net.Dialer{Timeout: t.wait}
		raw, err := d.DialContext(ctx, kind, addr)
		if err != nil {
			return nil, err
		}
		return &conn{Conn: raw, r: bufio.NewReader(raw)}, nil
	}
}

// fetch is memcached: and redis:, and their -continue forms: they answer with the item, if there is one.
func fetch(p protocol, then router.Verdict) router.Builder {
	return func(args string, s *router.Scope) (router.Action, error) {
		keys, err := s.Keys(args, "addr", "key", "content_type", "content_encoding", "type", "no_offload", "unavailable", "deadline")
		if err != nil {
			return nil, err
		}
		f := &fetcher{protocol: p, then: then, contentType: cmp.Or(keys["content_type"], "text/html"), encoding: keys["content_encoding"]}
		if err := f.target.read(keys, s); err != nil {
			return nil, err
		}
		return f.run, nil
	}
}

type fetcher struct {
	target
	protocol
	then        router.Verdict
	contentType string
	encoding    string
}

func (f *fetcher) run(r *router.Request) router.Verdict {
	key := f.key.Expand(r)
	if f.check(key) != nil {
		return router.Next // nothing can be stored under it
	}
	found := false
	err := f.with(r.Context(), r, func(c *conn) (again bool, err error) {
		size, err := f.get(c, key)
		switch {
		case err != nil:
			return false, err
		case size < 0:
			return true, nil
		case size > largest:
			return false, fmt.Errorf("the item has %d bytes, more than %d", size, largest)
		}
		found = true
		f.send(r, c, size)
		return true, f.end(c)
	})
	switch {
	case found && err != nil:
		r.Note(f.told(err)) // the answer is complete; only the connection is lost
		return f.then
	case found:
		return f.then
	case err == nil:
		return router.Next
	case f.closed:
		return r.Fail(&router.Error{Status: http.StatusServiceUnavailable, RetryAfter: retryAfter, Err: f.told(err)})
	}
	r.Note(f.told(err))
	return router.Next
}

func (t *target) told(err error) error { return fmt.Errorf("%s: %w", t.what, err) }

// send passes the item on as it comes, so that its size does not matter. When it ends too early the client's
// connection ends too: half an item must not look like a whole one.
func (f *fetcher) send(r *router.Request, c *conn, size int64) {
	r.Head(http.StatusOK, "")
	head := r.Header()
	head.Set("Content-Type", f.contentType)
	head.Set("Content-Length", strconv.FormatInt(size, 10))
	if f.encoding != "" {
		head.Set("Content-Encoding", f.encoding)
	}
	if size == 0 {
		return
	}
	if _, err := io.CopyN(struct{ io.Writer }{r}, &patient{c, f.wait}, size); err != nil {
		c.Close()
		r.Abort(f.told(err))
	}
}

// patient gives each piece the whole time.
type patient struct {
	*conn
	wait time.Duration
}

func (p *patient) Read(b []byte) (int, error) {
	if p.r.Buffered() == 0 {
		p.SetReadDeadline(time.Now().Add(p.wait))
	}
	return p.r.Read(b)
}

// store is memcachedstore: and redisstore:, which keep the body of an answer of 200 once all of it was sent, unless it comes in
// another Content-Encoding than the rule says: memcached: would not tell of it. What cannot be kept is logged; the client
// has its answer already.
func store(p protocol) router.Builder {
	return func(args string, s *router.Scope) (router.Action, error) {
		keys, err := s.Keys(args, "addr", "key", "expires", "content_encoding", "deadline")
		if err != nil {
			return nil, err
		}
		t := &target{}
		if err := t.read(keys, s); err != nil {
			return nil, err
		}
		expires, err := strconv.ParseInt(cmp.Or(keys["expires"], "0"), 10, 32)
		if err != nil || expires < 0 {
			return nil, fmt.Errorf("expires=%s: it is a number of seconds", keys["expires"])
		}
		return func(r *router.Request) router.Verdict {
			key := t.key.Expand(r)
			if err := p.check(key); err != nil {
				r.Note(t.told(err))
				return router.Next
			}
			coding := r.Coding()
			r.Collect(largestPut, func(body []byte) error {
				if r.Status() != http.StatusOK || len(body) == 0 || coding() != keys["content_encoding"] {
					return nil
				}
				// The client has its answer, and may have gone with it.
				ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), t.wait)
				defer cancel()
				err := t.with(ctx, r, func(c *conn) (bool, error) {
					err := p.put(c, key, body, expires)
					return err == nil, err
				})
				if err != nil {
					r.Note(t.told(err))
				}
				return nil
			})
			return router.Next
		}, nil
	}
}
