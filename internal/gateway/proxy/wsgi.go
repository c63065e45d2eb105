package proxy

import (
	"encoding/base64"
	"iter"
	"net/http"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/gateway/httpmsg"
	"github.com/cohortd/cohort/internal/gateway/uwsgi"
	"github.com/cohortd/cohort/router"
)

// The names that the gateway and the loader of package wsgi agree on. A server keeps running through an upgrade of the
// node, so an incompatible change needs new names.
const (
	wsgiMountVar   = "COHORT_MOUNT"  // prefix of the mount that the gateway selected
	wsgiSchemeVar  = "COHORT_SCHEME" // the value of wsgi.url_scheme
	wsgiVarsHeader = "Cohort-Vars"   // over HTTP: the uwsgi packet of the request, in base64
)

// forwardWSGI forwards a request to the loader of a Python application. Both protocols carry the same variables. Over
// HTTP they are all in one header, and no header of the client is sent as such, so a client cannot forge a variable.
func (p *Proxy) forwardWSGI(r *router.Request, addr string, wire protocol) error {
	r.LimitTimeout(p.harakiri, "http-harakiri")
	r.BeginUpstream(p.timeout)
	l, err := p.spool.Load(r)
	if err != nil {
		return err
	}
	header, err := uwsgi.AppendPacket(nil, 0, 0, wsgiVars(r))
	if err != nil {
		l.Close()
		return &router.StatusError{Status: http.StatusRequestHeaderFieldsTooLarge, Err: err}
	}
	if wire == protocolHTTP {
		method, _ := r.Var("REQUEST_METHOD")
		uri, _ := r.Var("REQUEST_URI") // only for the server's error log
		q := upstreamRequest{
			method: method, target: httpmsg.EscapeTarget("/" + strings.TrimLeft(uri, "/")), version: "HTTP/1.1", host: "localhost",
			header: http.Header{
				"Connection":     httpmsg.ConnectionClose,
				"Content-Length": {strconv.FormatInt(l.Length, 10)},
				wsgiVarsHeader:   {base64.StdEncoding.EncodeToString(header)},
			},
		}
		header = q.bytes()
	}
	rt, err := p.dialUpstream(r, addr)
	if err != nil {
		l.Close()
		return err
	}
	defer rt.close()
	return p.sendAndRelay(r, rt, header, l)
}

// wsgiVars returns the variables of a request for the loader. It omits those that start with UWSGI_, because a uWSGI
// server would load the code that UWSGI_FILE and similar variables name.
func wsgiVars(r *router.Request) iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		for name, value := range r.Vars() {
			if !strings.HasPrefix(name, "UWSGI_") && name != wsgiSchemeVar && !yield(name, value) {
				return
			}
		}
		yield(wsgiSchemeVar, urlScheme(r))
	}
}

// urlScheme returns the scheme that the client used, or the one that a rule has set. It reads X-Forwarded-Proto only if
// trusted-proxies is set, because the router has then replaced that header for every peer that is not trusted.
func urlScheme(r *router.Request) string {
	if scheme, _ := r.Var("UWSGI_SCHEME"); scheme != "" {
		return scheme
	}
	_, sanitized := r.ForwardedFor()
	proto, _ := r.Var("HTTP_X_FORWARDED_PROTO")
	if r.IsHTTPS() || (sanitized || r.ForwardedClient() != "") && strings.EqualFold(proto, "https") {
		return "https"
	}
	return "http"
}
