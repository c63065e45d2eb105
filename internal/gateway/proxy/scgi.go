package proxy

import (
	"bufio"

	"github.com/cohortd/cohort/internal/gateway/scgi"
	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// forwardSCGI forwards a request over SCGI.
func (p *Proxy) forwardSCGI(r *router.Request, to endpoint) error {
	return p.forwardScript(r, to, func(rt *roundTrip, payload *spool.Payload) (*bufio.Reader, error) {
		return rt.in, rt.send(scgi.AppendRequest(nil, payload.Length, r.Vars()), payload, unframedBody)
	})
}
