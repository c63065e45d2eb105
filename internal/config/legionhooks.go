package config

import (
	"time"

	"github.com/cohortd/cohort/legion"
)

// blockCleanup is the default of cleanup= with legion-on-stop-failure = block. A lord that is cut off cannot block, and without
// this time its unlord hooks would have half a second before the next lord starts.
const blockCleanup = 10 * time.Second

// finishHooks applies the defaults and the checks that depend on the lord and unlord hooks of each legion.
func (p *legionParser) finishHooks() {
	for i := range p.config.Legions {
		l := &p.config.Legions[i]
		p.requireMountChecks(l)
		p.requireStopPolicy(l)

		// A line for all legions must not slow the failover of those that have nothing to undo.
		blocks := l.BlockOnStopFailure && (len(l.Unlord) > 0 || p.overridden["legion-on-stop-failure "+l.Name])
		if _, hasCleanup := p.seen["cleanup "+l.Name]; blocks && !hasCleanup {
			l.Timing.Cleanup = blockCleanup
		}
	}
}

// requireStopPolicy refuses a legion whose hooks start and stop something, unless it says what follows a failed stop. Neither
// value suits every legion: one risks a second copy, and the other an outage. No value can hold back a member that runs uWSGI.
func (p *legionParser) requireStopPolicy(l *legion.Config) {
	_, hasPolicy := p.seen["legion-on-stop-failure "+l.Name]
	hasLeases := p.config.Cluster.Bind != "" && p.config.findUDP(l.Name) == nil
	if hasLeases && len(l.Lord) > 0 && len(l.Unlord) > 0 && !hasPolicy {
		p.refuse(p.seen["legion-unlord "+l.Name], "legion-unlord: if this hook fails, what legion-lord did stays in place beside the next lord; "+
			"add legion-on-stop-failure = %s block to make the next lord wait, or legion-on-stop-failure = %[1]s continue to accept that", l.Name)
	}
}
