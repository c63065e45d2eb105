package lease

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// WorkloadSpec describes what a guardian runs for one epoch, and under which lease.
type WorkloadSpec struct {
	Legion, Node           string
	Epoch                  uint64
	Timing                 lord.LeaseTiming
	Since                  clock.Reading // the lease expires at Since + Timing.Lease
	LordHooks, UnlordHooks []string
	HookTimeout            time.Duration
	Ticket                 []byte // sealed release ticket, which the guardian sends if this process dies
}

// WorkloadStarter starts the hooks and daemons of one epoch under a guardian, a separate process that kills them before
// the lease expires.
type WorkloadStarter interface {
	Start(c WorkloadSpec) (Workload, error)
}

// Workload controls the hooks and daemons that the lord runs in one epoch. No method blocks.
type Workload interface {
	Extend(since clock.Reading) // moves the deadline after a confirmed renewal; the lease counts from since
	Stop(grace time.Duration)   // stops gracefully: SIGTERM, SIGKILL after grace, then the unlord hooks
	Abort()                     // sends SIGTERM, then SIGKILL after crash-grace or at the kill time
	Kill()                      // sends SIGKILL to all processes now; unlord hooks keep their cleanup time
	Ended() <-chan struct{}     // closed when the workload irreversibly begins to stop, for any reason
	Down() <-chan struct{}      // closed when all processes are reaped
	Outcome() WorkloadOutcome   // valid after Down is closed
}

// WorkloadOutcome reports whether the hooks of a stopped workload succeeded.
type WorkloadOutcome struct {
	HookFailed bool // a lord hook failed, so another node should be elected
	Undone     bool // every lord hook that ran was undone, so the next lord may start
	Expired    bool // the guardian stopped the workload at the soft deadline

	FailedHook int    // number of the failed lord hook, counting from 1; 0 if unknown
	Failure    string // how that hook failed
}
