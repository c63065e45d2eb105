package stats

// Limit holds the statistics of a rate limit. The request counts are those of this node.
type Limit struct {
	Name           string
	Keys, MaxKeys  int64
	Evictions      uint64 // in the whole cluster
	Fallback       bool   // the node is applying unavailable=
	DifferingNodes int    // other nodes that define the limit differently

	Allowed, Refused, RefusedFromMemory, ShadowRefused, Exempt, Errors, Fallbacks uint64
	Prefetched, Prefetches                                                        uint64
}

func (f metricEmitter) limits(all []Limit) {
	for _, l := range all {
		for result, count := range map[string]uint64{
			"allowed": l.Allowed, "refused": l.Refused, "shadow_refused": l.ShadowRefused, "exempt": l.Exempt, "error": l.Errors,
		} {
			f.counter("cohort_limit_requests_total", "Requests checked against a limit on this node.", count, "limit", l.Name, "result", result)
		}
		f.counter("cohort_limit_refused_from_memory_total", "Refusals that needed no raft write.", l.RefusedFromMemory, "limit", l.Name)
		f.counter("cohort_limit_prefetched_requests_total", "Allowed requests that spent a prefetched token and needed no raft write.", l.Prefetched, "limit", l.Name)
		f.counter("cohort_limit_prefetches_total", "Batches of tokens that were prefetched for hot keys.", l.Prefetches, "limit", l.Name)
		f.counter("cohort_limit_fallback_requests_total", "Requests decided by the unavailable= policy.", l.Fallbacks, "limit", l.Name)
		f.gauge("cohort_limit_fallback", "Whether this node is applying the unavailable= policy.", boolToFloat(l.Fallback), "limit", l.Name)
		f.gauge("cohort_limit_keys", "Keys in the table of a limit.", float64(l.Keys), "limit", l.Name)
		f.gauge("cohort_limit_max_keys", "Capacity of the table of a limit.", float64(l.MaxKeys), "limit", l.Name)
		f.counter("cohort_limit_evictions_total", "Keys evicted from a full table; the same on every node.", l.Evictions, "limit", l.Name)
		f.gauge("cohort_limit_differing_nodes", "Other nodes that define the limit differently.", float64(l.DifferingNodes), "limit", l.Name)
	}
}
