package guardian

import (
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/daemons/deadline"
	"github.com/cohortd/cohort/daemons/vip"
)

// floatingIPs connects the event loop to the vip.Keeper of the epoch. The addresses are added before the first lord
// hook. They are removed before the unlord hooks, and therefore before the final report or the release ticket.
type floatingIPs struct {
	keeper   *vip.Keeper                       // nil if the epoch has no addresses
	deadline atomic.Pointer[deadline.Deadline] // a copy for the keeper's goroutine
	state    vip.State
}

// startVIPs starts adding the addresses of the assignment, if it has any.
func (g *guardianProcess) startVIPs() {
	addrs := g.assignment.Spec.VIPs
	if len(addrs) == 0 {
		g.vips.state = vip.State{Ready: true, Done: true, Removed: true}
		return
	}
	g.vips.deadline.Store(new(g.deadline))
	remaining := func() time.Duration { return g.vips.deadline.Load().Remaining(g.clock.Now()) }
	g.vips.keeper = vip.Start(addrs, remaining, g.wake)
}

// renewVIPs passes an extended deadline to the keeper.
func (g *guardianProcess) renewVIPs() {
	if g.vips.keeper != nil {
		g.vips.deadline.Store(new(g.deadline))
		g.vips.keeper.Renewed()
	}
}

// stepVIPs collects the keeper's progress, and stops it when the epoch ends. In a graceful stop the addresses stay until
// the daemons have exited, so that they can finish their requests. An address that the kernel rejects counts as a failed
// lord hook, so another member takes over.
func (g *guardianProcess) stepVIPs() {
	v := &g.vips
	if v.keeper == nil {
		return
	}

	var events []vip.Event
	v.state, events = v.keeper.Poll()
	for _, e := range events {
		g.sendLog("legion-vip", e.Text, e.Warn)
	}

	if v.state.Failed && g.phase < phaseStopping {
		g.result.HookFailed = true
		g.beginShutdown(deadline.HookFailed, 0)
	}
	if g.phase >= phaseStopping && (g.reason != deadline.Stop || g.childless) {
		v.keeper.Stop()
	}
}
