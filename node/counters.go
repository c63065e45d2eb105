package node

import (
	"slices"
	"strings"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/internal/alarm"
	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/cachesvc"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/webdav/lock"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/router"
)

// counters returns the counters of all components, sorted by name. The names appear in `cohort status` and as metric labels.
func (a adminAPI) counters() []api.Counter {
	n := a.n
	all := []api.Counter{}
	add := func(prefix string, values map[string]uint64) {
		for name, value := range values {
			all = append(all, api.Counter{Name: prefix + "." + name, Value: value})
		}
	}
	for _, l := range n.legions {
		add("legion."+l.Name(), legionCounters(l.Stats()))
	}
	add("group.control", groupCounters(n.control.Stats()))
	add("group.cache", groupCounters(n.cache.Stats()))
	add("tickets", ticketCounters(n.tickets.Stats()))
	add("rules", routerCounters(n.router.Stats()))
	add("gateway", gatewayCounters(n.gateway.Stats()))
	add("forward", n.forwards.counters())
	add("backends", backendCounters(n.handlers.Stats()))
	add("auth.throttle", throttleCounters(n.auth.Throttled()))
	if n.loginFailures != nil {
		add("auth.cluster", loginFailureCounters(n.loginFailures.Stats()))
	}
	if n.locks != nil {
		add("locks", lockCounters(n.locks.Stats()))
	}
	for _, s := range n.alarms.Status() {
		add("alarm."+s.Name, alarmCounters(s.Stats))
	}
	if n.cluster != nil {
		add("port", clusterCounters(n.cluster.Stats()))
	}
	slices.SortFunc(all, func(a, b api.Counter) int { return strings.Compare(a.Name, b.Name) })
	return all
}

func legionCounters(s legion.Stats) map[string]uint64 {
	return map[string]uint64{
		"announced":           s.Announced,
		"heard":               s.Received,
		"refused.foreign":     s.Rejected.Foreign,
		"refused.malformed":   s.Rejected.Malformed,
		"refused.bad_seal":    s.Rejected.BadMAC,
		"refused.old_boot":    s.Rejected.OldIncarnation,
		"refused.old_news":    s.Rejected.Duplicate,
		"renewals":            s.Renewals,
		"renewals_unanswered": s.RenewalsUnanswered,
		"gained":              s.Gained,
		"lost":                s.Lost,
		"lord_changes":        s.LordChanges,
		"alarms":              s.Alarms,
		"hooks_failed":        s.HooksFailed,
		"grants":              s.Grants,
		"expires":             s.Expires,
		"handovers":           s.Handovers,
		"revokes":             s.Revokes,
	}
}

func groupCounters(s cachefsm.Stats) map[string]uint64 {
	return map[string]uint64{
		"term":            s.Term,
		"applied":         s.Applied,
		"committed":       s.Committed,
		"ops":             s.Ops,
		"batches":         s.Batches,
		"forwarded":       s.Forwarded,
		"retries":         s.Retries,
		"reads":           s.Reads,
		"read_rounds":     s.ReadRounds,
		"ticks":           s.Ticks,
		"late_heartbeats": s.LateHeartbeats,
	}
}

func ticketCounters(s legion.TicketStats) map[string]uint64 {
	return map[string]uint64{
		"applied": s.Applied,
		"refused": s.Refused,
	}
}

func routerCounters(s router.Stats) map[string]uint64 {
	return map[string]uint64{
		"requests":  s.Requests,
		"failures":  s.Failures,
		"overdue":   s.Timeouts,
		"cut_short": s.Truncated,
	}
}

func gatewayCounters(s gateway.Stats) map[string]uint64 {
	return map[string]uint64{
		"refused": s.Refused,
	}
}

func backendCounters(s proxy.RetryStats) map[string]uint64 {
	return map[string]uint64{
		"retried":   s.Retried,
		"unreached": s.ConnectFailures,
		"late":      s.Timeouts,
		"broken":    s.BadResponses,
	}
}

func throttleCounters(s auth.ThrottleStats) map[string]uint64 {
	return map[string]uint64{
		"address": s.Address,
		"user":    s.User,
		"pair":    s.Pair,
		"bans":    s.Bans,
	}
}

func loginFailureCounters(s cachesvc.LoginFailureStats) map[string]uint64 {
	return map[string]uint64{
		"told":    s.Committed,
		"dropped": s.Dropped,
		"lost":    s.Lost,
	}
}

func lockCounters(s lock.ClusterStats) map[string]uint64 {
	return map[string]uint64{
		"locks": s.Locks,
		"asked": s.LeasesRequested,
		"lost":  s.LeasesLost,
	}
}

func alarmCounters(s alarm.Stats) map[string]uint64 {
	return map[string]uint64{
		"raised":    s.Raised,
		"delivered": s.Delivered,
		"repeated":  s.Repeated,
		"dropped":   s.Dropped,
		"failed":    s.Failed,
	}
}

func clusterCounters(s cluster.Stats) map[string]uint64 {
	return map[string]uint64{
		"packets_refused":   s.PacketsRefused,
		"packets_dropped":   s.PacketsDropped,
		"handshakes_failed": s.HandshakesFailed,
		"silent":            s.Silent,
		"evicted":           s.Evicted,
		"unknown_bytes":     s.UnknownBytes,
		"foreign":           s.Foreign,
		"plain":             s.Plain,
		"plain_refused":     s.PlainRefused,
		"frames_out":        s.FramesOut,
		"writes_out":        s.WritesOut,
		"frames_in":         s.FramesIn,
		"sends_dropped":     s.SendsDropped,
		"dials":             s.Dials,
		"dials_failed":      s.DialsFailed,
		"gossip_in":         s.GossipIn,
		"gossip_news":       s.GossipNew,
	}
}
