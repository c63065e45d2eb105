package config

import (
	"slices"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/daemons/external"
	"github.com/cohortd/cohort/legion"
)

// checkExternalDaemon refuses a legion's daemon that starts its work through an external supervisor, if another node can become
// lord and no unlord hook stops that work. With such a hook, or on a single node, it adds a notice.
func (p *parserState) checkExternalDaemon(at position, d daemons.Daemon) {
	supervisor := external.Find(d.Command)
	lacksHook := func(l legion.Config) bool { return l.Name == d.Legion && len(l.Unlord) == 0 }
	if supervisor != "" && p.config.Cluster.Bind != "" && slices.ContainsFunc(p.config.Legions, lacksHook) {
		p.refuse(at, "daemon %s of legion %s %s. Or add a legion-unlord hook that stops the work", d.Name, d.Legion, external.Warning(supervisor))
		return
	}
	p.noteExternalSupervisor(at, d.Legion, "daemon "+d.Name, d.Command)
}

// noteExternalSupervisor adds a notice if command, which runs on the lord of a legion, starts its work through an
// external supervisor. what names the command, such as "daemon web". It does nothing if legion is empty.
func (p *parserState) noteExternalSupervisor(at position, legion, what, command string) {
	supervisor := external.Find(command)
	if legion == "" || supervisor == "" {
		return
	}
	text := what + " of legion " + legion + " " + external.Warning(supervisor)
	p.notice(at, "%s", text)
	if p.config.LegionNotices == nil {
		p.config.LegionNotices = map[string]string{}
	}
	p.config.LegionNotices[legion] = text
}
