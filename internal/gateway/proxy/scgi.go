package proxy

import (
	"bufio"

	"github.com/cohortd/cohort/internal/gateway/scgi"
	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// forwardSCGI forwards a request over SCGI.
func (p *Proxy) forwardSCGI(r *router.Request, to endpoint) error {
	encode := func(bodyLength int64) ([]byte, error) { return scgi.AppendRequest(nil, bodyLength, r.Vars()), nil }
	return p.forwardScript(r, to, encode, func(rt *roundTrip, header []byte, payload *spool.Payload) (*bufio.Reader, error) {
		return rt.in, rt.send(header, payload, unframedBody)
	})
}
