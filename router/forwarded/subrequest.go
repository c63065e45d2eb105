package forwarded

import (
	"cmp"
	"errors"
	"net/http"
	"net/netip"
	"net/url"
)

// OriginalRequest reconstructs the request that a reverse proxy describes in a forward-auth subrequest, from
// X-Forwarded-Method, X-Forwarded-Host, X-Forwarded-Uri and X-Forwarded-For. The result has no body, and its RemoteAddr
// is the client. It shares its header with sub.
//
// The caller must have authorized the peer of sub, which is treated as a trusted proxy whether or not p contains it.
func (p Proxies) OriginalRequest(sub *http.Request) (*http.Request, error) {
	h := sub.Header
	uri := cmp.Or(h.Get("X-Forwarded-Uri"), "/")
	u, err := url.ParseRequestURI(uri)
	if err != nil {
		return nil, errors.New("X-Forwarded-Uri is not a valid request target")
	}

	req := sub.WithContext(sub.Context())
	req.Method = cmp.Or(h.Get("X-Forwarded-Method"), sub.Method)
	req.Host = cmp.Or(h.Get("X-Forwarded-Host"), sub.Host)
	req.URL = u
	req.RequestURI = uri
	req.Body = http.NoBody
	req.ContentLength = 0
	req.TLS = nil
	if hops := p.appendHops(nil, h); len(hops) > 0 {
		req.RemoteAddr = netip.AddrPortFrom(hops[len(hops)-1], 0).String()
	}
	return req, nil
}
