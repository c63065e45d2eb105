package config

import "github.com/cohortd/cohort/daemons/external"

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
