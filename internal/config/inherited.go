package config

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/health"
)

// InheritedByDaemon returns daemons.Spec.Inherited for a daemon without a legion: a digest of the configured environment,
// working directory and umask, except for what d overrides. Guardians keep it across upgrades, so a change of its
// encoding would restart every daemon.
//
// A change restarts the daemon. If a running guardian received the new values instead, a bad value would pass the rollout and
// fail at the next restart.
func (c *Config) InheritedByDaemon(d daemons.Daemon) string {
	env := map[string]string{}
	for _, v := range slices.Concat(c.Process.SecretEnv, c.Process.Env) {
		name, _, _ := strings.Cut(v, "=")
		env[name] = v
	}
	for _, v := range d.ProcAttr.Env {
		name, _, _ := strings.Cut(v, "=")
		delete(env, name)
	}

	var dirs []string
	relativePidfile := d.Pidfile != "" && !filepath.IsAbs(d.Pidfile) // the guardian reads it in its own directory
	if !filepath.IsAbs(d.ProcAttr.Dir) || relativePidfile {
		dirs = c.directoryChanges()
	}

	text := fmt.Appendf(nil, "env %+q dirs %+q umask %d", slices.Sorted(maps.Values(env)), dirs, c.Process.Umask)
	return fmt.Sprintf("%x", sha256.Sum256(text))
}

// InheritedByLegion returns the daemons.Spec.Inherited that the guardian of a legion must have. It is empty if that
// guardian runs no program.
func (c *Config) InheritedByLegion(name string) string {
	hasPrograms := map[string]bool{}
	for _, l := range c.Legions {
		hasPrograms[l.Name] = len(l.Lord)+len(l.Unlord) > 0
	}
	for _, d := range c.Daemons {
		hasPrograms[d.Legion] = true
	}
	for _, j := range c.Crons {
		hasPrograms[j.Legion] = true
	}
	for _, f := range c.Touch.Files {
		hasPrograms[f.Legion] = true
	}

	if !hasPrograms[name] {
		return ""
	}
	return c.InheritedByDaemon(daemons.Daemon{})
}

// ResolvedChecks returns HealthChecks with the field Inherited set. Call it in the node's directory.
func (c *Config) ResolvedChecks() []health.Check {
	var release Digest
	release.addDir("the working directory", ".")

	checks := slices.Clone(c.HealthChecks)
	for i, check := range checks {
		if _, isCommand := check.Command(); isCommand && check.Required {
			checks[i].Inherited = release[0].Sum + c.InheritedByDaemon(daemons.Daemon{})
		}
	}
	return checks
}

// directoryChanges returns the directories that a node enters at startup, in order.
func (c *Config) directoryChanges() (dirs []string) {
	steps := c.Hooks.ChdirSteps()
	for _, s := range steps.Asap {
		dirs = append(dirs, s.Args)
	}
	if c.Process.Dir != "" {
		dirs = append(dirs, filepath.Clean(c.Process.Dir))
	}
	for _, s := range slices.Concat(steps.AsRoot, steps.AsUser) {
		dirs = append(dirs, s.Args)
	}
	return dirs
}
