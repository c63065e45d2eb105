package procsetup

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/health"
	"github.com/cohortd/cohort/internal/sys/capability"
	"github.com/cohortd/cohort/legion"
)

// checkPrograms checks that this process, which has the privileges of the node, could find and stop the programs of cfg.
func checkPrograms(cfg *config.Config) error {
	if !needsGuardians(cfg) {
		return nil
	}

	// A cgroup or a PID namespace is no substitute for CAP_KILL, because it cannot stop one program of a legion alone.
	errs := []error{daemons.CheckProc()}
	checkUser := func(where, what string, user *syscall.Credential) {
		hasOwnUID := user != nil && user != cfg.DaemonUser.Credential // prepareDaemonUser checks daemons-uid
		if hasOwnUID && int(user.Uid) != os.Geteuid() && !capability.CanSwitchUser() {
			errs = append(errs, fmt.Errorf("%s: %s: uid: %w", where, what, errCannotSwitchUser))
		}
	}

	for _, d := range cfg.Daemons {
		if !isArbiter(cfg, d.Legion) {
			checkUser(d.Where, "daemon "+d.Name, d.ProcAttr.Credential)
		}
	}
	for _, j := range cfg.Crons {
		if !isArbiter(cfg, j.Legion) {
			checkUser(j.Where, "cron job "+j.Name, j.ProcAttr.Credential)
		}
	}
	return errors.Join(errs...)
}

// isArbiter reports whether this node only votes in the named legion, and so never runs its daemons and cron jobs.
func isArbiter(cfg *config.Config, name string) bool {
	return slices.ContainsFunc(cfg.Legions, func(l legion.Config) bool { return l.Name == name && l.Valor == 0 })
}

// needsGuardians reports whether cfg has anything that a guardian must stop. Applications and mules are among the daemons.
// Alarm commands and CGI scripts run without a guardian.
func needsGuardians(cfg *config.Config) bool {
	hasHooks := func(l legion.Config) bool {
		return len(slices.Concat(l.Lord, l.Unlord, l.Setup, l.Join, l.Death, l.NodeJoined, l.NodeLeft)) > 0
	}
	isCommand := func(c health.Check) bool {
		_, ok := c.Command()
		return ok
	}

	return len(cfg.Daemons)+len(cfg.Crons)+len(cfg.Touch.Files)+len(cfg.Touch.Shared)+len(cfg.VIPs) > 0 ||
		cfg.Hooks.RunsCommands() ||
		slices.ContainsFunc(cfg.Legions, hasHooks) ||
		slices.ContainsFunc(cfg.HealthChecks, isCommand)
}
