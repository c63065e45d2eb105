package proxy

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cohortd/cohort/internal/gateway/httpmsg"
	"github.com/cohortd/cohort/internal/gateway/relay"
	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// dialect is how a request is written to an HTTP server.
type dialect int

const (
	oldHTTP  dialect = iota // http: as uWSGI, HTTP/1.0 and a connection for each request
	dumbHTTP                // httpdumb: the client's version and headers
	newHTTP                 // proxy: HTTP/1.1 on connections that are used again
)

// httpAction is http:ADDRESS[,HOST[,URL]] and its kin.
func (p *Proxy) httpAction(d dialect) router.Builder {
	return func(args string, s *router.Scope) (router.Action, error) {
		parts := append(strings.SplitN(args, ",", 3), "", "")
		addr, err := p.address(parts[0], s)
		if err != nil {
			return nil, err
		}
		host, target := s.Text(parts[1]), s.Text(parts[2])
		return func(r *router.Request) router.Verdict {
			to := addr.Expand(r)
			if err := p.tally(r, to, p.askHTTP(r, to, d, host.Expand(r), target.Expand(r))); err != nil {
				r.Abort(err)
			}
			return router.Break
		}, nil
	}
}

// refuseConnect is httpconnect:, which would make an open door of any rule that lets it through.
func refuseConnect(string, *router.Scope) (router.Action, error) {
	return nil, errors.New("tunnels to where the client wants are not offered: whoever reaches this rule could reach every address that this machine reaches. Use http: with the address of the server")
}

// askHTTP passes a request on in HTTP. Host and target replace the request's own when they are not empty. The
// error is nil once the client has the answer, or as much of it as it wanted.
func (p *Proxy) askHTTP(r *router.Request, addr string, d dialect, host, target string) error {
	r.Bound(p.harakiri, "http-harakiri")
	q := newHTTPRequest(r, d, host, target)
	if d == newHTTP && q.upgrade == "" {
		return p.askPooled(r, addr, q)
	}
	l, err := p.spool.Load(r)
	if err != nil {
		return err
	}
	q.length(r, l)
	link, err := p.reach(r, addr)
	if err != nil {
		l.Close()
		return err
	}
	defer link.close()
	return p.exchange(r, link, q.bytes(), l)
}

// httpRequest is a request as a backend gets to see it.
type httpRequest struct {
	method, target, version, host string
	head                          http.Header
	upgrade                       string // the protocol that a client wants to go on with
}

func newHTTPRequest(r *router.Request, d dialect, host, target string) *httpRequest {
	q := &httpRequest{host: host, target: target, version: "HTTP/1.0", head: http.Header{}}
	q.method, _ = r.Var("REQUEST_METHOD")
	if q.target == "" {
		q.target, _ = r.Var("REQUEST_URI")
		if strings.HasPrefix(q.target, "//") { // some servers would take //a/b for /b on the host a
			q.target = "/" + strings.TrimLeft(q.target, "/")
		}
	}
	q.target = httpmsg.EscapeTarget(q.target)
	for name, value := range r.Vars() {
		if field, ok := httpmsg.HeaderName(name); ok {
			q.head[field] = []string{httpmsg.SanitizeValue(value)}
		}
	}
	if q.host == "" {
		q.host = q.head.Get("Host")
	}
	delete(q.head, "Host")
	delete(q.head, "Expect") // we have said "100 Continue" ourselves
	if carriesRequests(q.head.Get("Upgrade")) {
		delete(q.head, "Upgrade")
		delete(q.head, "Http2-Settings")
	}
	if d == dumbHTTP {
		if q.head["Connection"] != nil { // what else it names the next server would take away
			q.head["Connection"] = []string{strings.Join(slices.DeleteFunc(strings.Split(q.head.Get("Connection"), ","), func(name string) bool {
				return !slices.Contains([]string{"close", "keep-alive", "upgrade"}, strings.ToLower(strings.TrimSpace(name)))
			}), ",")}
		}
		q.version = r.HTTP.Proto
		if r.HTTP.ProtoMajor > 1 {
			q.version = "HTTP/1.1"
		}
	} else {
		q.upgrade = upgradeOf(q.head)
		q.head["Connection"] = slices.DeleteFunc(strings.Split(q.head.Get("Connection"), ","), func(name string) bool {
			// A client must not take away what a rule says of it.
			return r.Added("HTTP_" + strings.ToUpper(strings.ReplaceAll(strings.TrimSpace(name), "-", "_")))
		})
		httpmsg.DropHopByHop(q.head)
		q.head["Connection"] = httpmsg.ConnectionClose
	}
	// From here on nothing that a client names in Connection is taken away (CVE-2022-31813).
	q.forwarded(r)
	q.identify(r)
	if q.upgrade != "" {
		q.version = "HTTP/1.1"
		q.head["Connection"], q.head["Upgrade"] = []string{"Upgrade"}, []string{q.upgrade}
	}
	return q
}

// carriesRequests says whether among the protocols are some by which a client would ask the server behind the rules' back:
// HTTP/2 in the clear, or TLS (RFC 9110, 7.8).
func carriesRequests(protocols string) bool {
	for name := range strings.SplitSeq(strings.ToLower(protocols), ",") {
		name, _, _ = strings.Cut(strings.TrimSpace(name), "/")
		if slices.Contains([]string{"h2c", "h2", "http", "tls"}, name) {
			return true
		}
	}
	return false
}

// upgradeOf is the protocol that a client asks to go on with, such as websocket.
func upgradeOf(head http.Header) string {
	for item := range strings.SplitSeq(head.Get("Connection"), ",") {
		if strings.EqualFold(strings.TrimSpace(item), "upgrade") {
			return head.Get("Upgrade")
		}
	}
	return ""
}

// forwarded adds the client to X-Forwarded-For, and tells of TLS, be it ours or that of a web server in front.
func (q *httpRequest) forwarded(r *router.Request) {
	if https, _ := r.Var("HTTPS"); r.HTTP.TLS != nil || strings.EqualFold(https, "on") {
		q.head["X-Forwarded-Proto"] = []string{"https"}
	}
	client, _ := r.Var("REMOTE_ADDR")
	if client == "" || client == "unix:" {
		return
	}
	if before := q.head.Get("X-Forwarded-For"); before != "" {
		client = before + ", " + client
	}
	q.head["X-Forwarded-For"] = []string{client}
}

// length says how long the body is that follows.
func (q *httpRequest) length(r *router.Request, l *spool.Payload) {
	delete(q.head, "Transfer-Encoding")
	_, said := r.Var("CONTENT_LENGTH")
	if said || l.Length > 0 {
		q.head["Content-Length"] = []string{fmt.Sprint(l.Length)}
	}
}

// identify tells who the client is, where a rule has found out: by the variables' own names, unless a rule has set the
// headers itself. Other protocols have the variables.
func (q *httpRequest) identify(r *router.Request) {
	for variable, field := range map[string]string{"REMOTE_USER": "Remote-User", "REMOTE_GROUPS": "Remote-Groups"} {
		if value, ok := r.Var(variable); ok && !r.Added("HTTP_"+variable) {
			q.head[field] = []string{httpmsg.SanitizeValue(value)}
		}
	}
}

// bytes is the head as it goes to the backend.
func (q *httpRequest) bytes() []byte {
	b := make([]byte, 0, 512)
	b = append(b, httpmsg.EscapeTarget(q.method)...)
	b = append(b, ' ')
	b = append(b, q.target...)
	b = append(b, ' ')
	b = append(b, q.version...)
	b = append(b, "\r\n"...)
	if q.host != "" {
		b = httpmsg.AppendHeader(b, "Host", q.host)
	}
	for name, lines := range q.head {
		for _, line := range lines {
			b = httpmsg.AppendHeader(b, name, line)
		}
	}
	return append(b, "\r\n"...)
}

// transport chooses the connection for a request. A server may close one that has waited at the very moment when it is used
// again. What only reads is then sent anew; anything else may have been carried out, so it gets a new connection.
func (p *Proxy) transport(req *http.Request) *http.Transport {
	if req.Body == nil && slices.Contains([]string{http.MethodGet, http.MethodHead, http.MethodOptions}, req.Method) {
		return p.pooled
	}
	return p.fresh
}

// askPooled passes a request on over a connection that earlier ones have used, if it may.
func (p *Proxy) askPooled(r *router.Request, addr string, q *httpRequest) error {
	ctx := context.WithValue(r.Context(), addrKey{}, addr)
	to, err := url.ParseRequestURI("/" + strings.TrimLeft(q.target, "/"))
	if err != nil {
		return &router.Error{Status: http.StatusBadRequest, Err: err}
	}
	to.Scheme, to.Host = "http", poolName(addr)
	req := &http.Request{
		Method: q.method, Host: q.host, Header: q.head, Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1, URL: to,
	}
	for _, name := range []string{"Connection", "Content-Length"} {
		delete(q.head, name)
	}
	if _, ok := q.head["User-Agent"]; !ok {
		q.head["User-Agent"] = nil // or net/http writes its own
	}
	if req.Body, err = p.lend(r); err != nil {
		return err
	}
	req.ContentLength = r.HTTP.ContentLength
	if body, ok := req.Body.(*lent); ok {
		ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: body.goesTo})
		defer body.giveBack()
	}
	began := time.Now()
	resp, err := p.transport(req).RoundTrip(req.WithContext(ctx))
	if err != nil {
		return p.unanswered(r, addr, relay.AnnotateTimeout(err, "http-timeout", p.timeout), !isConnect(err))
	}
	defer resp.Body.Close()
	if resp.StatusCode < http.StatusOK {
		return p.unanswered(r, addr, fmt.Errorf("it answers %s, and nobody asked for that", resp.Status), true)
	}
	p.answers(addr, began)
	if err := relay.Response(r, resp.StatusCode, phrase(resp), resp.Header, resp.Body, resp.ContentLength); err != nil {
		return relay.UpstreamError(r.Context(), addr, err)
	}
	return nil
}

// poolName stands for an address where the transport wants a host and a port.
func poolName(addr string) string {
	if kind, _ := SplitAddr(addr); kind == "tcp" {
		return addr
	}
	return "unix-" + hex.EncodeToString([]byte(addr)) + ":80"
}

// lend is the request's body for the transport: a small one is read first, as loadOf has it, others go as they come.
func (p *Proxy) lend(r *router.Request) (io.ReadCloser, error) {
	if err := p.spool.Measure(r); err != nil {
		return nil, err
	}
	body, length := r.HTTP.Body, r.HTTP.ContentLength
	if body == nil || body == http.NoBody || length == 0 {
		return nil, nil
	}
	if length > 0 && length <= spool.MaxInMemory {
		l, err := p.spool.Load(r)
		return io.NopCloser(l), err
	}
	if timed, ok := body.(*spool.Body); ok {
		timed.EnableFullDuplex()
	}
	return newLent(body), nil
}

// lent is a request's body while the transport reads it, which it may do a little longer than it should.
type lent struct {
	io.Reader
	body   io.ReadCloser
	once   sync.Once
	closed chan struct{}
}

func newLent(body io.ReadCloser) *lent {
	return &lent{Reader: body, body: body, closed: make(chan struct{})}
}

// goesTo is told by the transport which connection it has chosen.
func (l *lent) goesTo(to httptrace.GotConnInfo) { l.Reader = upload{l.body, to.Conn.(*timed)} }

// Close is the transport's word that it reads no more. The body itself belongs to the server.
func (l *lent) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

// giveBack waits until nobody reads any more.
func (l *lent) giveBack() {
	select {
	case <-l.closed:
		return
	default:
	}
	if timed, ok := l.body.(*spool.Body); ok {
		timed.Cancel()
	}
	<-l.closed
}

// isConnect says that there is not even a connection.
func isConnect(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "dial"
}

// insideRequest is the request as an HTTP server behind the gateway would get it: with the headers that rules have
// changed, and who the client is.
func LocalRequest(r *router.Request) *http.Request {
	q := newHTTPRequest(r, newHTTP, "", "")
	delete(q.head, "Connection")
	if q.upgrade != "" {
		q.head["Connection"] = []string{"Upgrade"}
	}
	for _, field := range []string{"Remote-User", "Remote-Groups"} {
		if variable := strings.ToUpper(strings.ReplaceAll(field, "-", "_")); !r.Added(variable) && !r.Added("HTTP_"+variable) {
			delete(q.head, field) // the client says so itself
		}
	}
	script, _ := r.Var("SCRIPT_NAME")
	path, _ := r.Var("PATH_INFO")
	query, _ := r.Var("QUERY_STRING")
	in := new(http.Request)
	*in = *r.HTTP
	in.Method, in.Host, in.Header = q.method, q.host, q.head
	in.URL = &url.URL{Path: script + path, RawQuery: query}
	if asked := r.HTTP.URL; asked != nil && asked.Path == in.URL.Path {
		in.URL.RawPath = asked.RawPath
	}
	return in
}
