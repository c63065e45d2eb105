package config

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/gateway"
	"github.com/cohortd/cohort/internal/logger"
	"github.com/cohortd/cohort/router"
)

// reader is one Load: the entries on their way, and what was found wrong with them.
type reader struct {
	config  *Config
	start   time.Time // for %t and its kin
	env     func(string) (string, bool)
	rows    []option
	options map[string]option // by every name

	entries   []entry
	raw       map[string]string // the first value of each name, as it is written
	ahead     map[string]string // the same of the command line, which is read behind the file
	macros    map[string]macro
	expanding []string // macros that are just being expanded
	added     int      // entries, those too that act at once
	size      int      // bytes of them
	full      bool     // one of the bounds is reached

	first      *source            // the file that was opened first
	sources    map[string]*source // by their names
	rank       map[string]int     // the order in which files were opened
	includedAt map[string]place
	texts      map[string]string // of files, by path
	converted  string            // path of the file whose text is an ini by now, whatever its name says
	again      bool              // by a node that runs
	taken      map[string]bool   // "path:section": its options count
	files      int

	guesses int // at what was meant by a name

	used   map[string]bool // names that some %(name) or if-opt asks for
	strict *bool           // nil: as the section has it
	seen   map[string]place

	legionPlaces map[string]place
	own          map[string]bool // "option legion": a legion was given this for itself
	stopGrace    time.Duration   // of all daemons; 0: each its own
	cronLimit    time.Duration   // of jobs that have none of their own
	apps         []app
	mules        []mule
	isolate      daemons.Isolation
	muleTouch    []string     // touch-mules-reload
	protocol     gateway.Wire // of socket; empty: HTTP
	abstract     bool         // abstract-socket
	alarmKinds   [][2]string  // alarms, and what raises them whatever alarm-on says
	thresholds   []entry      // alarm-metric

	file     place // the file of the command line, or that itself without one
	mistakes []*Error
	remarks  []remark
	told     map[string]bool
}

func newReader(env func(string) (string, bool)) *reader {
	r := &reader{
		protocol:     gateway.WireUWSGI,
		config:       &Config{Logs: Logs{Files: logger.Config{Lost: new(atomic.Uint64)}}},
		env:          env,
		start:        time.Now(),
		options:      map[string]option{},
		raw:          map[string]string{},
		ahead:        map[string]string{},
		macros:       map[string]macro{},
		sources:      map[string]*source{},
		rank:         map[string]int{},
		includedAt:   map[string]place{},
		texts:        map[string]string{},
		taken:        map[string]bool{},
		used:         map[string]bool{},
		seen:         map[string]place{},
		own:          map[string]bool{},
		legionPlaces: map[string]place{},
		told:         map[string]bool{},
		file:         place{file: commandLine},
	}
	r.rows = table(r)
	for i := range r.rows {
		o := &r.rows[i]
		o.slot = cmp.Or(o.slot, o.name)
		for _, name := range append(o.aliases, o.name) {
			r.options[name] = *o
		}
	}
	return r
}

// run sends the entries through all steps and sets what is left.
func (r *reader) run() {
	entries := r.entries
	for _, step := range r.steps() {
		entries = step(entries)
	}
	r.effective(entries)
	for _, first := range []bool{true, false} {
		for _, e := range entries {
			if o, ours := r.options[e.key]; !e.placeholder && ours && o.first == first {
				r.apply(o, e)
			}
		}
	}
	for _, e := range entries {
		switch _, ours := r.options[e.key]; {
		case e.placeholder:
		case ours:
			r.namesake(e)
		default:
			r.stranger(e)
		}
	}
	r.finish()
}

// steps are what the entries go through, in this order, until only options are left.
func (r *reader) steps() []func([]entry) []entry {
	return []func([]entry) []entry{
		r.inherit,
		r.earliest,
		r.expanded,
		r.replaced,
	}
}

// replaced drops what another entry stands in the place of: of single options all but the last, of places what the
// files say when the command line says something. What the command line says itself wins over files, also over
// those that it names.
func (r *reader) replaced(entries []entry) []entry {
	last := map[string]int{} // by slot
	for i, e := range entries {
		if o, ours := r.options[e.key]; ours && !e.placeholder {
			if before, found := last[o.slot]; !found || e.fromCommandLine() || !entries[before].fromCommandLine() {
				last[o.slot] = i
			}
		}
	}
	var kept []entry
	for i, e := range entries {
		o, ours := r.options[e.key]
		if ours && !e.placeholder {
			winner := last[o.slot]
			if o.kind.single() && i != winner || o.kind == places && entries[winner].fromCommandLine() && !e.fromCommandLine() {
				r.unheard(e, entries[winner])
				continue
			}
		}
		kept = append(kept, e)
	}
	return kept
}

func (r *reader) apply(o option, e entry) {
	r.seen[o.name], r.seen[o.slot] = e.place, e.place
	if e.value == "" && o.kind != yesNo && o.kind != mark {
		r.fail(e.place, fmt.Errorf("%s: no value: it wants %s", e.key, o.argument()))
		return
	}
	hint := ""
	if strings.Contains(e.value, " ;") || strings.Contains(e.value, " #") {
		hint = "; a comment needs a line of its own, or it belongs to the value"
	}
	for _, err := range flatten(o.set(e)) {
		r.fail(e.place, fmt.Errorf("%s: %w%s", e.key, err, hint))
	}
}

func (r *reader) setStrict(e entry) error {
	yes := parseFlag(e.value)
	r.strict = &yes
	return nil
}

// defaultData is where a node's data is when the ini does not say: where it has been, else in $COHORT_DATA if there is one.
func (r *reader) defaultData() string {
	dir := "." + string(filepath.Separator) + filepath.Join("cohort-data", r.config.Node)
	elsewhere, given := r.env("COHORT_DATA")
	if _, err := os.Stat(dir); given && elsewhere != "" && err != nil {
		return elsewhere
	}
	return dir
}

// finish fills in what was not asked for, and checks what only the whole can show.
func (r *reader) finish() {
	c := r.config
	if c.Node == "" {
		c.Node = hostName()
	}
	if c.Data == "" {
		c.Data = r.defaultData()
	}
	c.Cluster.Node = c.Node
	if c.Cluster.Name == "" {
		c.Cluster.Name = "cohort"
	}
	if c.Raft.ControlTimeout == 0 {
		c.Raft.ControlTimeout = 500 * time.Millisecond
	}
	if c.Raft.CacheTimeout == 0 {
		c.Raft.CacheTimeout = time.Second
	}
	c.Router.LogFormat = cmp.Or(c.Router.LogFormat, router.DefaultLogFormat)
	if _, given := r.seen["auth-throttle"]; !given {
		c.Throttle, _ = auth.ParseThrottle(auth.DefaultThrottle) // it is well formed
	}
	r.finishAlarms()
	r.finishApps()
	r.finishMules()
	r.finishDaemons()
	r.finishCrons()
	r.finishLegions()
	r.judgeCluster()
	r.check()
}

// hostName is the name of the machine, as far as it may be the name of a node.
func hostName() string {
	name, err := os.Hostname()
	if err != nil || word(&name)(entry{value: name}) != nil {
		return "node"
	}
	return name
}
