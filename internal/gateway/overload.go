package gateway

import (
	"cmp"
	"fmt"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/connlimit"
)

// overloadNoticeLifetime is how long the status reports that a bound has closed or refused a request.
const overloadNoticeLifetime = 10 * time.Minute

// bound describes a limited resource of the gateway to the operator.
type bound struct {
	resource  string // in the metric's label and the kind of the notice
	overloads *connlimit.Overloads
	cause     string
	remedy    string
}

// register adds the metric and the notice of b. It is not a health problem, because any client can cause it.
func (b bound) register(h *host.Host) {
	h.AddMetrics(func(m host.Metrics) {
		count, _ := b.overloads.Load()
		m.Counter("cohort_http_overload_total",
			"Connections and requests that the gateway closed or refused, by the resource that was used up.", count, "resource", b.resource)
	})

	var beforeReload time.Time
	latest := func() time.Time {
		_, last := b.overloads.Load()
		return cmp.Or(last, beforeReload)
	}
	beforeReload, _ = host.State(h, "overload_"+b.resource, latest)

	h.AddStatus(func(s *api.Status) {
		age := time.Since(latest())
		if age >= overloadNoticeLifetime {
			return
		}

		s.Notices = append(s.Notices, api.Notice{
			Kind: "gateway-" + b.resource + "-full",
			Message: fmt.Sprintf("the gateway closed a connection or refused a request %s ago because %s; unless that was an attack, %s",
				age.Round(time.Second), b.cause, b.remedy),
		})
	})
}

func (g *Gateway) memoryBound() bound {
	return bound{
		resource:  "memory",
		overloads: &g.memory.Overloads,
		cause:     fmt.Sprintf("its memory budget of %d MiB was used up", memoryCapacity(g.cfg.Memory)>>20),
		remedy:    "add a node, or give this one more memory and restart it: the budget is an eighth of the memory",
	}
}

func (g *Gateway) descriptorBound() bound {
	return bound{
		resource:  "descriptors",
		overloads: &g.budget.Overloads,
		cause:     fmt.Sprintf("its share of %d file descriptors was used up", g.cfg.MaxDescriptors),
		remedy:    "raise LimitNOFILE or `ulimit -n`, and restart the node",
	}
}

func (h *Handlers) spoolBound() bound {
	return bound{
		resource:  "spool",
		overloads: &h.spool.Overloads,
		cause:     fmt.Sprintf("its spool of %d MiB could not store a chunked request body", h.spool.Capacity>>20),
		remedy:    "set TMPDIR to a writable directory on a disk with free space, and set limit-post above that size to enlarge the spool",
	}
}
