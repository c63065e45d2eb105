package node

import (
	"context"
	"log/slog"
	"sync"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/sys/peercred"
	"github.com/cohortd/cohort/internal/telemetry/alarm"
	"github.com/cohortd/cohort/internal/telemetry/monitor"
	"github.com/cohortd/cohort/node/upgrade"
)

// alarmService connects the alarm system to the routing rules and the alarm-fd descriptors.
type alarmService struct {
	*alarm.Manager
	cfg   alarm.Config
	files []alarm.FDSource // usable alarm-fd descriptors

	// log is the node's logger. Its records pass through the alarm system, so that log lines can raise alarms. The alarm
	// system itself logs to the underlying handler, which prevents loops.
	log *slog.Logger
}

func newAlarmService(cfg *config.Config, deps Deps, upgrading func() bool) *alarmService {
	secrets := []string{cfg.Cluster.Secret, cfg.Cluster.OldSecret}
	for _, l := range cfg.Legions {
		secrets = append(secrets, l.Secret, l.OldSecret)
	}

	system := alarm.New(cfg.Alarm, alarm.Deps{
		Log:       deps.Log.With("node", cfg.Node, "component", "alarms"),
		Node:      cfg.Node,
		Version:   deps.Version,
		WorkDir:   deps.Process.WorkDir(),
		Secrets:   secrets,
		Upgrading: upgrading,
	})
	log := slog.New(system.WrapLogHandler(deps.Log.Handler())).With("node", cfg.Node)
	return &alarmService{Manager: system, cfg: cfg.Alarm, log: log}
}

// newMonitor returns the component that raises alarms for changes of the node's state.
func newMonitor(n *Node) *monitor.Monitor {
	return &monitor.Monitor{
		Self:      n.id.ID,
		Legions:   n.legions,
		Gated:     func(legion string) bool { return n.gates[legion] != nil },
		Gateway:   n.serving.Gateway,
		Listen:    n.ListenAddrs(),
		Handlers:  n.serving.Handlers,
		Stats:     n.stats.snapshot,
		Metrics:   n.serving.Router().Metrics(),
		Config:    n.cfg.Alarm,
		Alarms:    n.alarms.Manager,
		Publish:   n.host.Publish,
		Resumed:   n.upgrader.resumed != nil,
		Upgrading: n.upgrader.pending,
		Log:       n.log,
	}
}

// resume takes ownership of the alarm-fd descriptors, which stay open across upgrades. An unusable descriptor is an
// error on a cold start. After an upgrade it is only logged, so that it cannot stop a running node.
func (a *alarmService) resume(h *upgrade.Handoff) error {
	for _, f := range a.cfg.FDSources {
		if err := a.openFD(f, h); err != nil {
			return err
		}
	}
	return nil
}

func (a *alarmService) openFD(f alarm.FDSource, h *upgrade.Handoff) error {
	if !h.HasAlarmFile(f.FD) {
		err := f.Check()
		switch {
		case err != nil && h == nil:
			return err
		case err != nil:
			a.log.Error("alarm-fd is not usable; ignoring it", "alarm", f.Alarm, "err", err)
			return nil
		}
	}

	f.SetCloseOnExec()
	peercred.RefuseDescriptorsOn(f.FD)
	a.files = append(a.files, f)
	return nil
}

// watchFDs raises an alarm whenever an alarm-fd descriptor becomes readable, until ctx is done.
func (a *alarmService) watchFDs(ctx context.Context, ready func()) error {
	var wg sync.WaitGroup
	for _, f := range a.files {
		wg.Go(func() {
			if err := a.WatchFD(ctx, f); err != nil {
				a.log.Warn("stopped reading alarm-fd", "alarm", f.Alarm, "fd", f.FD, "err", err)
			}
		})
	}
	ready()
	wg.Wait()
	<-ctx.Done()
	return nil
}

func (a *alarmService) export(h *upgrade.Handoff) error {
	for _, f := range a.files {
		h.AlarmFDs = append(h.AlarmFDs, f.FD)
	}
	return nil
}
