package api

import "time"

// UpgradeRequest is the body of POST /v1/upgrade, which starts an in-place upgrade or a configuration reload.
//
// Unstable: see the package documentation.
type UpgradeRequest struct {
	Binary string `json:"binary,omitempty"` // path of the new binary; default: the path that the node was started from
	Reload bool   `json:"reload,omitempty"` // re-execute the running binary to reload the configuration; Binary must be empty
	Force  bool   `json:"force,omitempty"`  // allow a daemon, lord hook, cron job or address to move out of a running legion

	// LameDuck is how long a node with an HTTP listener serves while it is not ready, before an exec. A load balancer can
	// remove the node meanwhile. It is at most MaxLameDuck, and is sent as the query parameter lame_duck.
	LameDuck time.Duration `json:"-"`
}

// MaxLameDuck is the largest value of UpgradeRequest.LameDuck.
//
// Unstable: see the package documentation.
const MaxLameDuck = time.Hour

// The methods by which a node applies a reload or an upgrade.
//
// Unstable: see the package documentation.
const (
	MethodSwap = "swap" // replace the rules, limits, upstreams, static files and certificates in the running process
	MethodExec = "exec" // execute the binary in place
)

// UpgradeAccepted describes an upgrade that has been accepted and is about to start. The Upgrade field of [Status]
// reports when it is complete.
//
// Unstable: see the package documentation.
type UpgradeAccepted struct {
	Node   string `json:"node"`
	From   string `json:"from"` // From and To are the old and the new version
	To     string `json:"to"`
	Binary string `json:"binary"`

	Method string `json:"method,omitempty"` // MethodSwap or MethodExec; a check does not set it
	Reason string `json:"reason,omitempty"` // why that method is used
	// LameDuck is how long the node has served while it was not ready. It is 0 if the node needed no such time.
	LameDuck time.Duration `json:"lame_duck_ns,omitempty"`

	Changes Changes `json:"changes,omitzero"`
	// RemovedInUse describes what the change removes although clients depend on it. Only a check sets it.
	RemovedInUse []string `json:"removed_in_use,omitempty"`
	// RemovedLegions lists the legions that the change removes. Only a check sets it.
	RemovedLegions []string `json:"removed_legions,omitempty"`
	// Notices lists the notices about the new configuration that the running one does not have. A check does not set it.
	Notices []string `json:"notices,omitempty"`
}

// Changes names what a node's configuration files add to its running configuration, or change in it.
//
// Unstable: see the package documentation.
type Changes struct {
	Legions []string `json:"legions,omitempty"` // in their daemons, hooks, addresses or checks
	Daemons []string `json:"daemons,omitempty"` // those without a legion, including applications

	Upstreams []string `json:"upstreams,omitempty"` // new addresses, except those that depend on the request
}

// UpgradeStatus describes the node's latest in-place upgrade or reload.
type UpgradeStatus struct {
	Count   int           `json:"count"`             // number of upgrades and reloads in this incarnation
	From    string        `json:"from"`              // version of the previous binary
	Ready   bool          `json:"ready"`             // all components have restarted
	Gap     time.Duration `json:"gap_ns"`            // time from the start of the old binary's shutdown until Ready
	Changed []string      `json:"changed,omitempty"` // legions whose epoch ends because their lord's workload was reconfigured
	// ChangedDaemons lists the daemons of no legion that are stopped because they were changed or removed in the
	// configuration.
	ChangedDaemons []string `json:"changed_daemons,omitempty"`
	// StoppedJobs lists, by legion, the running cron jobs and touch commands that are stopped because the legion was
	// reconfigured or removed.
	StoppedJobs map[string][]string `json:"stopped_jobs,omitempty"`
	// AbortedRequests is the number of requests that outlasted reload-mercy. It does not include WebSockets.
	AbortedRequests int `json:"aborted_requests"`
}
