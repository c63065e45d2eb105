// Package processes owns the guardians of a node: those of its lordships, of the daemons that belong to no legion, and of
// jobs. It starts them, finds them, and carries them across an in-place upgrade. It knows neither Raft nor the gateway.
//
// A node calls [New], then [Manager.Adopt] if it has a handoff, and then [Manager.Open]. The incarnation is known only
// after Adopt, because a node that cannot adopt its guardians starts as a new one.
package processes

import (
	"cmp"
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"sync/atomic"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/legion"
)

// Deps holds what a Manager needs from its node. New and Adopt call only Output and OnKill.
type Deps struct {
	Binary  string  // executable of the guardians; empty: this binary
	WorkDir string  // see daemons.Spec.WorkDir
	Starter Starter // nil: guardian processes
	Log     *slog.Logger

	Legion       func(name string) *legion.Legion                       // nil if this node is not a member
	Voters       func() []string                                        // addresses to which a guardian sends its release ticket
	ReleaseLease func(ctx context.Context, legion string, epoch uint64) // for a legion that a reload has removed

	Output         daemons.OutputFunc
	OnKill         daemons.KillFunc
	OnRequiredExit func(daemons.Status)
	IsFailing      func(daemons.Status) bool                                      // whether a legion's daemon is unhealthy, or a check of that legion fails on this node
	WrapRestart    func(ctx context.Context, d daemons.Daemon, stop func()) error // see daemons.Supervisor.SetRestartWrapper
}

// Manager runs the external programs of one node. It is safe for concurrent use once Open has returned.
type Manager struct {
	cfg         *config.Config
	deps        Deps
	incarnation uint64

	starter     Starter // guardians, unless Deps replaces it
	guardians   *guardianSet
	supervisor  *daemons.Supervisor             // for the daemons that belong to no legion; nil if there are none
	jobs        *daemons.JobRunner              // jobs that keep running across an upgrade
	legionHooks *daemons.JobRunner              // hooks of legion members, which an upgrade waits for
	checks      *daemons.JobRunner              // health checks, which an upgrade stops, and whose output is logged only on failure
	sweeper     atomic.Pointer[daemons.Sweeper] // nil unless this is a cold start

	inheritance
}

// New returns a Manager that has no processes.
func New(cfg *config.Config, deps Deps) *Manager {
	m := &Manager{cfg: cfg, deps: deps}
	m.guardians = &guardianSet{m: m, running: map[*daemons.Guardian]struct{}{}}
	m.starter = cmp.Or[Starter](deps.Starter, m.guardians)
	return m
}

// Open assigns the adopted guardians to the configured daemons, legions and jobs. It starts no process.
func (m *Manager) Open(incarnation uint64) {
	m.incarnation = incarnation
	m.openSupervisor()
	m.openJobRunners()
	for _, cfg := range m.cfg.Legions {
		if w, ok := m.adoptedFor(cfg.Name).(guardianWorkload); ok && !m.guardians.matchesConfig(w, cfg) {
			m.changedLegions = append(m.changedLegions, cfg.Name)
		}
	}
}

// ConnectLegion sets the fields of d through which the named legion runs its programs.
func (m *Manager) ConnectLegion(name string, d *legion.Deps) {
	d.Starter = m.starter
	d.Hook = m.runLegionHook
	d.Workload = m.adoptedFor(name)
	d.WorkloadChanged = slices.Contains(m.changedLegions, name)

	d.Sweeping = func() bool { return m.sweeping(name) }
	d.Swept = func() bool { return !m.resumed && !m.sweeping(name) && m.sweptFailure(name).Epoch == 0 }
	d.SweptFailure = func() lord.UnlordResult { return m.sweptFailure(name) }
}

func (m *Manager) stateDir() string { return filepath.Join(m.cfg.Data, "guardians") }
