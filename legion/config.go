package legion

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/legion/lease"
)

// Config is the configuration of one legion on this node.
type Config struct {
	Name                                     string
	Valor                                    int64  // election priority, highest wins; 0 makes the node an arbiter, which only votes
	Cipher                                   string // cipher name that precedes the secret in the option, such as bf-cbc
	Secret                                   string // empty to use Deps.ClusterKeys
	OldSecret                                string // also accepted, during secret rotation
	Quorum                                   int    // votes required to elect a lord, including this node's; 0 means 1
	QuorumIsDefault                          bool   // Quorum was derived from the expected size of the cluster, so Deps.MaxDefaultQuorum limits it
	Scroll                                   string
	Lord, Unlord                             []string      // hook commands run by the guardian
	LordNames                                []string      // the program of each of Lord, for messages that must not quote a command
	Setup, Join, Death, NodeJoined, NodeLeft []string      // hook commands run by the main process
	HookTimeout                              time.Duration // timeout of each hook; default 30 s
	BlockOnStopFailure                       bool          // legion-on-stop-failure = block: keep the lease while an unlord hook fails
	LordErrorBackoff                         time.Duration // legion-death-on-lord-error: first suspension after a failed lord hook; default 3 s
	PreemptDelay                             time.Duration // how long a member with higher valor must be eligible before it takes over; default 10 s
	NoPreempt                                bool
	NoFailover                               bool          // legion-failover = no: failed daemons cause neither a hold-down nor a handover
	AnnounceInterval                         time.Duration // time between announcements; default 1 s
	Timing                                   lord.LeaseTiming
	Where                                    string // file:line of the definition, for error messages
}

// hookMargin allows for starting the unlord hooks and reaping them.
const hookMargin = time.Second

// unlordTime returns how long it may take to run every unlord hook once.
func (c Config) unlordTime() time.Duration {
	return time.Duration(len(c.Unlord)) * (c.HookTimeout + hookMargin)
}

// reservedUnlordTime returns the lord.State.UnlordTime that this node needs as holder.
func (c Config) reservedUnlordTime() time.Duration {
	if c.blocks() {
		return lord.Unlimited
	}
	return c.unlordTime()
}

// LongestStop returns the longest time from the start of a planned stop of this node's lordship until the lease is
// vacant. The daemons use up their stop-grace and each unlord hook its timeout, and then the lease and the cleanup time
// run out. Only BlockOnStopFailure can prolong a stop further, and not in a shutdown.
func (c Config) LongestStop() time.Duration {
	c = c.WithDefaults()
	return drainTimeout + c.Timing.StopGrace + c.unlordTime() + lease.RevokeMargin + c.Timing.ExpiryWait()
}
