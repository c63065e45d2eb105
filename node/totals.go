package node

import (
	"fmt"
	"strings"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/upgrade"
)

// counterTotals carries the counters of the status and of the Prometheus metrics across an upgrade or reload. The
// components count from zero in each binary, and the totals of the earlier ones are added for display.
type counterTotals struct{ n *Node }

func (counterTotals) resume(*upgrade.Handoff) error { return nil }

func (c counterTotals) export(h *upgrade.Handoff) error {
	snapshot := c.n.stats.snapshot()
	h.Metrics, h.Counters = snapshot.Totals(), map[string]uint64{}
	status := c.n.Status()
	eachCounter(&status, func(key string, value *uint64) { h.Counters[key] = *value })
	return nil
}

// addTo adds the counts of the earlier binaries to s.
func (c counterTotals) addTo(s *api.Status) {
	if h := c.n.upgrader.resumed; h != nil {
		eachCounter(s, func(key string, value *uint64) { *value += h.Counters[key] })
	}
}

// eachCounter calls f for each count in s that starts at zero in a new binary. The keys are part of the handoff format.
func eachCounter(s *api.Status, f func(key string, value *uint64)) {
	each := func(prefix string, values map[string]*uint64) {
		for name, value := range values {
			f(prefix+"/"+name, value)
		}
	}
	for i, c := range s.Counters {
		if !isPosition(c.Name) {
			f("counter/"+c.Name, &s.Counters[i].Value)
		}
	}
	for i := range s.RaftGroups {
		g := &s.RaftGroups[i]
		each("group/"+g.Name, map[string]*uint64{"ops": &g.Ops, "batches": &g.Batches})
	}
	for i := range s.Limits {
		l := &s.Limits[i]
		each("limit/"+l.Name, map[string]*uint64{
			"allowed": &l.Allowed, "refused": &l.Refused, "refused_from_memory": &l.RefusedFromMemory, "shadow_refused": &l.ShadowRefused,
			"exempt": &l.Exempt, "fallbacks": &l.Fallbacks, "errors": &l.Errors,
		})
	}
	for i := range s.Alarms {
		a := &s.Alarms[i]
		each("alarm/"+a.Name, map[string]*uint64{"raised": &a.Raised, "delivered": &a.Delivered, "repeated": &a.Repeated, "dropped": &a.Dropped, "failed": &a.Failed})
	}
	seen := map[string]int{} // rules with different backends can have the same action and challenge
	for i := range s.Auth {
		a := &s.Auth[i]
		key := "auth/" + a.Action + "/" + a.Challenge
		seen[key]++
		elapsed := uint64(a.BackendTime)
		each(fmt.Sprint(key, "/", seen[key]), map[string]*uint64{
			"accepted": &a.Accepted, "rejected": &a.Rejected, "forbidden": &a.Forbidden, "unavailable": &a.Unavailable, "continued": &a.Continued,
			"throttled": &a.Throttled, "cache_hits": &a.CacheHits, "stale_hits": &a.StaleHits, "backend_calls": &a.BackendCalls,
			"backend_calls_shed": &a.BackendCallsShed, "panics": &a.Panics, "backend_time_ns": &elapsed,
		})
		a.BackendTime = time.Duration(elapsed)
	}
}

// isPosition reports whether a status counter describes replicated state, which a new binary reads from the log.
func isPosition(name string) bool {
	switch strings.TrimPrefix(strings.TrimPrefix(name, "group.control."), "group.cache.") {
	case "term", "applied", "committed", "locks.locks":
		return true
	}
	return false
}
