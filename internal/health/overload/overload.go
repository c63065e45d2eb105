// Package overload reports the state of a node's [connlimit.OverloadManager] in the metrics, the status and the readiness.
//
// Closing connections and refusing requests are notices, because any client can cause them. Only a refusal that brought no
// relief is a problem.
//
// The manager cannot free the memory of caches and limits. A [StateMonitor] reports when they become too large for the node.
package overload

import (
	"fmt"
	"time"

	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/connlimit"
)

var memoryExhausted = host.DefineProblem("memory-exhausted", host.Advisory)

// Register adds the metrics, the notices and the problem of m to h.
func Register(h *host.Host, m *connlimit.OverloadManager) {
	h.AddMetrics(func(metrics host.Metrics) { collectMetrics(metrics, m) })

	h.AddRecentNotice("memory-scarce", m.Closed.Last, func(age time.Duration) string {
		return fmt.Sprintf("the node closed connections %s ago because a third of the available memory was in use; "+
			"unless that was an attack, add a node, or give this one more than %s and restart it", age, describeLimit(m))
	})
	h.AddRecentNotice("memory-full", m.Refused.Last, func(age time.Duration) string {
		return fmt.Sprintf("the node refused a request %s ago because half of the available memory was in use although it had closed connections; "+
			"give it more than %s and restart it, or look for a leak in its heap profile", age, describeLimit(m))
	})

	h.AddProblems(func() []host.Problem {
		if !m.Exhausted() {
			return nil
		}
		return []host.Problem{{
			Kind:   memoryExhausted,
			Cause:  fmt.Sprintf("the process uses about half of the available memory or more, and refusing requests for %s freed too little", connlimit.MaxRefusal),
			Remedy: "give the process more memory and restart it, or look for a leak in its heap profile",
		}}
	})
}

// describeLimit returns the memory of the node, and the part of it that other processes use.
func describeLimit(m *connlimit.OverloadManager) string {
	limit := fmt.Sprintf("%d MiB", m.Limit()>>20)
	if others := m.Others() >> 20; others > 0 {
		return fmt.Sprintf("%s (other processes use %d MiB of that)", limit, others)
	}
	return limit
}

func collectMetrics(metrics host.Metrics, m *connlimit.OverloadManager) {
	closed, _ := m.Closed.Load()
	refused, _ := m.Refused.Load()

	metrics.Gauge("cohort_overload_stage",
		"Reaction to the memory in use: 0 none, 1 closing connections, 2 also refusing requests, 3 also closing all gateway connections.",
		float64(m.Stage()))
	metrics.Counter("cohort_overload_closed_total", "Connections that were closed because the measured memory was scarce.", closed)
	metrics.Counter("cohort_overload_refused_total", "Requests and connections that were refused because the measured memory was nearly exhausted.", refused)
	metrics.Counter("cohort_overload_turns_total", "Reads and writes of clients that waited for their turn because the CPU was saturated.", m.Turns())
}

// NotReadyReason returns why the node should receive no traffic, or "" if m admits requests.
func NotReadyReason(m *connlimit.OverloadManager) string {
	if m.Stage() >= connlimit.StageRefusing {
		return "the node refuses requests because its memory is nearly exhausted"
	}
	return ""
}
