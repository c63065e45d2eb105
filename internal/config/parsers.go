package config

import (
	"syscall"

	"github.com/cohortd/cohort/internal/gateway"
)

// parserState is the state that all option parsers share.
type parserState struct {
	*diagnostics
	config        *Config             // the result under construction
	optionsByName map[string]option   // by name and by alias
	seen          map[string]position // where each option or slot was last set

	userEnv map[*syscall.Credential][]string // for each daemon and cron job that has a user; see finishUserEnv
}

// featureParsers holds one option parser per feature. Each parser defines its options and writes their values to the Config.
type featureParsers struct {
	process   *processParser
	api       *apiParser
	cluster   *clusterParser
	caches    *cacheParser
	legions   *legionParser
	daemons   *daemonParser
	appServer *appServerParser
	cron      *cronParser
	touch     *touchParser
	hooks     *hookParser
	logs      *logParser
	gateway   *gatewayParser
	webdav    *webdavParser
	rules     *ruleParser
	limits    *limitParser
	acme      *acmeParser
	stats     *statsParser
	alarms    *alarmParser
}

func newFeatureParsers(s *parserState) *featureParsers {
	alarms := &alarmParser{parserState: s, hasAlarmOn: map[string]bool{}}
	legions := &legionParser{parserState: s, alarms: alarms, definedAt: map[string]position{}, overridden: map[string]bool{}}
	appServer := &appServerParser{parserState: s}
	return &featureParsers{
		process:   &processParser{parserState: s},
		api:       &apiParser{parserState: s},
		cluster:   &clusterParser{parserState: s},
		caches:    &cacheParser{parserState: s},
		legions:   legions,
		daemons:   &daemonParser{parserState: s, legions: legions, appServer: appServer},
		appServer: appServer,
		cron:      &cronParser{parserState: s, legions: legions},
		touch:     &touchParser{parserState: s, legions: legions},
		hooks:     &hookParser{parserState: s, alarms: alarms},
		logs:      &logParser{parserState: s},
		gateway:   &gatewayParser{parserState: s, protocol: gateway.ProtocolUWSGI, appServer: appServer},
		webdav:    &webdavParser{parserState: s},
		rules:     &ruleParser{parserState: s},
		limits:    &limitParser{parserState: s, definedAt: map[string]position{}},
		acme:      &acmeParser{parserState: s},
		stats:     &statsParser{parserState: s},
		alarms:    alarms,
	}
}

// finish runs the steps that depend on more than one option, after all options are set. The order matters: apps and
// mules add daemons, and legions are checked against the final list of daemons.
func (p *featureParsers) finish() {
	p.caches.finish()
	p.alarms.finish()
	p.gateway.noticeUnusedSharedSockets()
	p.daemons.finishDaemonUser()
	p.daemons.finishApps()
	p.daemons.finishMules()
	p.appServer.finish(p.daemons)
	p.daemons.finishDaemons()
	p.api.finish()
	p.cron.finish()
	p.cron.finishUserEnv()
	p.limits.finish()
	p.legions.finishHooks()
	p.legions.finish(p.daemons.stopGrace)
	p.appServer.finishTimeouts()
	p.cluster.checkConsistency()
	p.acme.finish()
}
