package proxy

import (
	"bufio"

	"github.com/cohortd/cohort/internal/gateway/scgi"
	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// forwardSCGI forwards a request over SCGI.
func (p *Proxy) forwardSCGI(r *router.Request, addr string) error {
	return p.forwardScript(r, addr, func(rt *roundTrip, payload *spool.Payload) (*bufio.Reader, error) {
		return rt.in, rt.send(scgi.AppendRequest(nil, payload.Length, r.Vars()), payload, unframedBody)
	})
}
