package gateway

import (
	"bytes"
	"net/http"
	"regexp"
	"strings"

	"github.com/cohortd/cohort/router"
	"github.com/cohortd/cohort/router/hostheader"
)

// lacksClientCert reports whether a request on a plain HTTP listener names a site that requires a client certificate. The
// reverse proxy of a uwsgi listener is trusted to have verified it.
func (g *Gateway) lacksClientCert(r *http.Request, l *ListenerConfig) bool {
	c := g.certificates.Load()
	if l.TLS != nil || l.Protocol != "" || (len(c.sni) == 0 && g.cfg.SNIDir.Path == "") {
		return false
	}

	name, _ := hostheader.Parse(r.Host)
	if i := c.matchers.find(name); i >= 0 {
		if own := c.sni[i].TLS.ClientCA; own != "" {
			return strings.HasPrefix(own, "!")
		}
		return g.requiredClientCA() != ""
	}

	inherited := g.requiredClientCA()
	if inherited == "" {
		return false
	}
	_, found, err := g.sniDir.lookup(name, inherited)
	return found || err != nil
}

// requiredClientCA returns the ClientCA of a TLS listener if all of them require a certificate, and otherwise "".
func (g *Gateway) requiredClientCA() (clientCA string) {
	for i := range g.cfg.Listen {
		if t := g.cfg.Listen[i].TLS; t != nil {
			clientCA = t.ClientCA
			if !strings.HasPrefix(clientCA, "!") {
				return ""
			}
		}
	}
	return clientCA
}

// challengeTarget matches the request target of the ACME challenge HTTP-01, and captures its token (RFC 8555, section 8.3).
var challengeTarget = regexp.MustCompile(`^/\.well-known/acme-challenge/([\w-]+)$`)

// serveWithoutClientCert serves a request for which lacksClientCert holds. It may get a redirect, or the response to the challenge
// of an external ACME client, such as certbot. That response is checked, because many sites have one page for all unknown paths.
func (g *Gateway) serveWithoutClientCert(w http.ResponseWriter, r *http.Request) {
	match := challengeTarget.FindStringSubmatch(r.RequestURI)
	if match == nil || r.Method != http.MethodGet || r.ContentLength != 0 {
		g.handler.ServeHTTP(w, r.WithContext(router.OnlyRedirects(r.Context())))
		return
	}

	r.Header.Del("Accept-Encoding")
	response := &challengeResponse{header: http.Header{}, status: http.StatusOK}
	g.handler.ServeHTTP(response, r)

	thumbprint, hasToken := bytes.CutPrefix(response.body, []byte(match[1]+"."))
	switch {
	case response.status == http.StatusOK && hasToken && thumbprintPattern.Match(thumbprint):
		w.Write(response.body) // a write error only means that the client disconnected
	case response.status/100 == 3 && response.header.Get("Location") != "":
		w.Header().Set("Location", response.header.Get("Location"))
		w.WriteHeader(response.status)
	default:
		g.reject(w, r, http.StatusMisdirectedRequest)
	}
}

var thumbprintPattern = regexp.MustCompile(`^[\w-]+\s*$`)

// maxChallengeBytes is much more than the length of a key authorization.
const maxChallengeBytes = 1024

// challengeResponse is an http.ResponseWriter that keeps the start of a response in memory.
type challengeResponse struct {
	header http.Header
	status int
	body   []byte
}

func (c *challengeResponse) Header() http.Header    { return c.header }
func (c *challengeResponse) WriteHeader(status int) { c.status = status }

func (c *challengeResponse) Write(p []byte) (int, error) {
	room := maxChallengeBytes - len(c.body)
	c.body = append(c.body, p[:min(len(p), room)]...)
	return len(p), nil
}
