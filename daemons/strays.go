package daemons

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/daemons/internal/guardian"
	"github.com/cohortd/cohort/daemons/internal/proc"
)

// LegionRole says where the lord of a legion is.
type LegionRole uint8

// Values of LegionRole.
const (
	LordIsUnknown LegionRole = iota
	LordIsLocal
	LordIsRemote
)

// strayPollInterval is how often a StrayWatcher reads each pidfile.
const strayPollInterval = time.Second

// StrayWatcher finds copies of the legions' smart daemons that run without a guardian on a node that is not lord, for
// example because uWSGI left them behind. While the legion has no lord, such a copy is only logged, because this node may
// be elected and adopt it. Once another node is lord, a confirmed copy is stopped.
type StrayWatcher struct {
	Daemons []Daemon // those without a legion or a pidfile are ignored
	Role    func(legion string) LegionRole
	Log     *slog.Logger
}

// Run watches the pidfiles until ctx is canceled. It always returns nil. It abandons a read that a file system blocks.
func (w StrayWatcher) Run(ctx context.Context, ready func()) error {
	var wg sync.WaitGroup
	for _, d := range w.Daemons {
		if d.Legion != "" && d.Pidfile != "" {
			wg.Go(func() { w.watch(ctx, d) })
		}
	}
	ready()
	<-ctx.Done()
	wg.Wait()
	return nil
}

func (w StrayWatcher) watch(ctx context.Context, d Daemon) {
	type finding struct {
		pid  int
		role LegionRole
	}

	var logged finding
	tick := time.NewTicker(strayPollInterval)
	defer tick.Stop()
	for {
		if role := w.Role(d.Legion); role != LordIsLocal {
			p, identity := identifyStray(ctx, d)
			if w.Role(d.Legion) != role { // the read may have taken long, and this node may be lord now
				continue
			}

			log := w.Log.With("daemon", d.Name, "legion", d.Legion, "pid", p.PID, "pidfile", d.Pidfile)
			switch found := (finding{p.PID, role}); {
			case identity == proc.Confirmed && role == LordIsRemote:
				log.Warn("legion daemon is running on a node that is not lord; stopping it")
				stopStray(ctx, d, p)
			case found == logged:
			case identity == proc.Confirmed:
				logged = found
				log.Warn("legion daemon is running although the legion has no lord",
					"next", "this node adopts it if it is elected, and stops it otherwise")
			case identity == proc.Unconfirmed:
				logged = found
				log.Error("legion daemon may be running on a node that is not lord",
					"remedy", "stop the process, or remove the pidfile if it is stale")
			}
		}

		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// identifyStray identifies the process in the pidfile of d. It returns Absent as soon as ctx is canceled.
func identifyStray(ctx context.Context, d Daemon) (proc.Process, proc.Identity) {
	var p proc.Process
	identified := make(chan proc.Identity, 1)
	go func() {
		var identity proc.Identity
		p, identity = proc.Identify(d.Pidfile, d.Command, d.ProcAttr.Dir, d.ProcAttr.Credential, guardian.ProcessName)
		identified <- identity
	}()

	select {
	case identity := <-identified:
		return p, identity
	case <-ctx.Done():
		return proc.Process{}, proc.Absent
	}
}

// stopStray sends the stop signal to p. It kills p and its workers when the stop grace expires or ctx is canceled.
func stopStray(ctx context.Context, d Daemon, p proc.Process) {
	var family proc.Family
	family.Add(p)
	p.Signal(cmp.Or(d.StopSignal, unix.SIGTERM))             // the process may have exited
	p.Signal(unix.SIGCONT)                                   // the process may have exited
	ctx, cancel := context.WithTimeout(ctx, d.UrgentGrace()) // the copy runs beside that of the lord
	defer cancel()

	for family.Signal(0) > 0 {
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			family.Signal(unix.SIGKILL)
			return
		}
	}
}
