package proxy

import (
	"bufio"
	"fmt"
	"io"
	"iter"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/gateway/fastcgi"
	"github.com/cohortd/cohort/internal/gateway/relay"
	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// fcgiBody frames the body as Stdin.
func fcgiBody(w io.Writer) io.WriteCloser { return fastcgi.Body{W: w} }

// askFCGI passes a request on in FastCGI. Each has a connection of its own: one that waited for the next
// request would keep a worker of the server, of which php-fpm may have only a few, from everybody else.
func (p *Proxy) askFCGI(r *router.Request, addr string) error {
	return p.askScript(r, addr, func(d *dialogue, l *spool.Payload) (*bufio.Reader, error) {
		err := d.send(fastcgi.AppendRequest(nil, false, p.FastCGIParams(r)), l, fcgiBody)
		return bufio.NewReader(&fastcgi.Answer{R: d.in, Errors: func(line []byte) {
			r.Note(fmt.Errorf("backend %s says: %.1000s", addr, line))
		}}), err
	})
}

// askScript passes a request on to a server that answers as a CGI script does: send sends it, and gives what the answer
// is read from, also where sending fails.
func (p *Proxy) askScript(r *router.Request, addr string, send func(*dialogue, *spool.Payload) (*bufio.Reader, error)) error {
	r.Bound(p.harakiri, "http-harakiri")
	l, err := p.spool.Load(r)
	if err != nil {
		return err
	}
	d, err := p.reach(r, addr)
	if err != nil {
		l.Close()
		return err
	}
	defer d.close()
	in, sendErr := send(d, l)
	status, phrase, lines, err := relay.ReadCGIHeader(in)
	if err != nil {
		if sendErr != nil {
			err = sendErr
		}
		return p.unanswered(r, addr, d.cause(err), true)
	}
	d.headRead()
	p.answers(addr, d.began)
	if err := relay.CGIResponse(r, status, phrase, lines, in); err != nil {
		return relay.UpstreamError(r.Context(), addr, d.cause(err))
	}
	return nil
}

// fcgiVars adds what FastCGI servers want to know beside the variables, where rules have not said it.
func (p *Proxy) FastCGIParams(r *router.Request) iter.Seq2[string, string] {
	script := p.scriptVars(r)
	return func(yield func(name, value string) bool) {
		for name, value := range r.Vars() {
			if _, other := script[name]; !other && !yield(name, value) {
				return
			}
		}
		for name, value := range script {
			if !yield(name, value) {
				return
			}
		}
		for name, value := range map[string]string{"GATEWAY_INTERFACE": "CGI/1.1", "SERVER_SOFTWARE": "cohort"} {
			if _, given := r.Var(name); !given && !yield(name, value) {
				return
			}
		}
	}
}

// scriptVars say which file below DOCUMENT_ROOT is meant; there are none where a rule has said it, or nobody knows.
func (p *Proxy) scriptVars(r *router.Request) map[string]string {
	root, known := r.Var("DOCUMENT_ROOT")
	if _, given := r.Var("SCRIPT_FILENAME"); given || !known {
		return nil
	}
	name, _ := r.Var("SCRIPT_NAME")
	info, _ := r.Var("PATH_INFO")
	path := name + info
	if script, rest, ok := splitPHP(path); ok {
		name, info = script, rest
	} else if strings.HasSuffix(path, "/") && !p.isFromFront(r, root) {
		name, info = path+"index.php", ""
	} else {
		return map[string]string{"SCRIPT_FILENAME": root + path}
	}
	return map[string]string{"SCRIPT_FILENAME": root + name, "SCRIPT_NAME": name, "PATH_INFO": info}
}

// splitPHP splits a path behind the first part that ends in .php.
func splitPHP(path string) (script, rest string, ok bool) {
	const ending = ".php"
	if i := strings.Index(path, ending+"/"); i >= 0 {
		return path[:i+len(ending)], path[i+len(ending):], true
	}
	return path, "", strings.HasSuffix(path, ending)
}

// isFromFront says that a web server in front has named the root. nginx does so for all applications, also those that have no
// scripts and answer a path that ends in a slash themselves.
func (p *Proxy) isFromFront(r *router.Request, root string) bool {
	return slices.Contains(p.forwardedVars(r.HTTP.Context()), [2]string{"DOCUMENT_ROOT", root})
}
