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

// noteLogin adds a notice if command changes its user through su or a similar program. what names the command, such as
// "daemon web".
func (p *parserState) noteLogin(at position, what, command string) {
	program := external.FindLogin(command)
	if program == "" {
		return
	}
	text := what + " changes its user through " + program + ", which can remove the tags by which cohort finds its processes, " +
		"so old processes can keep running beside new ones. Set uid=USER in attach-daemon2, legion-attach-daemon2 or cron2 instead"
	p.notice(at, "%s", text)
	p.config.LoginNotices = append(p.config.LoginNotices, text)
}
