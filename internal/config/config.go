// Package config turns ini text into what each part is asked to do. Every mistake has its place, and all
// are told at once.
//
// It is one pipeline. A file of any format becomes a document of entries; reader.feed takes them one by one, has
// those act that act while they are read (include, set, if, for) and keeps the rest; each step of reader.steps
// makes that list a little simpler ($(ENV), @(FILE), %(name)) until only options are left, which one table sets in
// a Config. A new word of the language is a row of languageTable, a new option a row of table.
// The reader runs in its caller, starts nothing and keeps nothing.
//
// The grammar is uWSGI's, core/ini.c and core/config.c. Where uWSGI is silent about a mistake, we are not.
package config

import (
	"time"

	"github.com/cohortd/cohort/cachefsm"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/daemons"
	routercache "github.com/cohortd/cohort/internal/actions/cache"
	"github.com/cohortd/cohort/internal/alarm"
	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/config/syntax"
	"github.com/cohortd/cohort/internal/cron"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/hooks"
	"github.com/cohortd/cohort/internal/stats"
	"github.com/cohortd/cohort/internal/touch"
	"github.com/cohortd/cohort/internal/webdav"
	"github.com/cohortd/cohort/legion"
	"github.com/cohortd/cohort/router"
)

// Config is what was asked of one node.
type Config struct {
	Node      string // name of the node; the host's when not given
	Data      string // directory of everything that must outlive a restart
	LogDebug  bool   // log why things happen too, not only what
	LogJSON   bool   // a JSON object for each line of the log
	Process   Process
	Logs      Logs
	Cluster   cluster.Config
	Raft      cachefsm.Config
	Caches    []cache.Spec // the first one is the default
	Legions   []legion.Config
	Daemons   []daemons.Daemon
	Apps      []App // each has daemons and a mount of its own
	Mules     []Mule
	Crons     []cron.Job
	StopGrace time.Duration // from SIGTERM to SIGKILL of commands that run once
	Touch     touch.Config
	Phases    hooks.Plan
	Gateway   gateway.Config
	WebDAV    webdav.Config
	Rules     []router.Rule
	Router    router.Config
	Alarm     alarm.Config
	Throttle  auth.Throttle      // failed logins that are borne
	Pages     routercache.Config // what is in caches from the start, and check-cache
	Stats     stats.Config
	Notices   []string // "file:line: text": what is accepted and has no effect, and why

	CacheSync []CacheSync // caches of uWSGI servers, to take over

	Options []Setting         // what was given, option by option, when all is expanded
	Texts   map[string][]byte // of the files that were read, by absolute path
}

// Load reads the file at path, then args, which are options as "--name value" or "--name=value" and win over the
// file, and further files by their names. FILE:SECTION reads another section than [uwsgi] and [cohort]; an empty
// path reads no file. A file that ends in .yaml, .json or .xml is one, any other is an ini. env looks up the
// variables of $(NAME), as os.LookupEnv does.
//
// The error joins an *Error for each mistake, in the order of the files. The Config comes with it for its
// Notices and Options; it is complete only when there is no error.
func Load(path string, args []string, env func(string) (string, bool)) (*Config, error) {
	return LoadAgain(path, args, env, nil)
}

// LoadAgain is Load for who has read some of the files before: texts has what they held, as Config.Texts of that time. It is what a node
// does that runs already; texts is not nil then, though it may be empty.
func LoadAgain(path string, args []string, env func(string) (string, bool), texts map[string][]byte) (*Config, error) {
	ld := newLoader(env)
	ld.reloading = texts != nil
	for file, text := range texts {
		ld.texts[file] = string(text)
	}
	words := ld.parseArgs(args)
	if path != "" {
		ld.include(nil, entry{}, path, syntax.Auto)
		if ld.mainSource == nil {
			return ld.result()
		}
	}
	ld.processArgs(words)
	ld.run()
	return ld.result()
}
