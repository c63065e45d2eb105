package proxy

import (
	"bufio"

	"github.com/cohortd/cohort/internal/gateway/scgi"
	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// forwardSCGI forwards a request over SCGI.
func (p *Proxy) askSCGI(r *router.Request, addr string) error {
	return p.askScript(r, addr, func(d *dialogue, l *spool.Payload) (*bufio.Reader, error) {
		return d.in, d.send(scgi.AppendRequest(nil, l.Length, r.Vars()), l, plainBody)
	})
}
