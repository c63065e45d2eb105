package config

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/logger"
	"github.com/cohortd/cohort/router"
)

// loader runs one Load. It passes the input through the preprocessor, dispatches each resulting entry to the parser
// of its option, and validates the result.
type loader struct {
	*preprocessor
	parsers     *featureParsers
	config      *Config
	optionTable []option
	seen        map[string]position // shared with the parsers
	suggestions int                 // at what was meant by a name
}

func newLoader(env func(string) (string, bool)) *loader {
	state := &parserState{
		diagnostics:   newDiagnostics(),
		config:        &Config{Logs: Logs{Files: logger.Config{Lost: new(atomic.Uint64)}}},
		optionsByName: map[string]option{},
		seen:          map[string]position{},
	}
	r := &loader{
		preprocessor: newPreprocessor(state.diagnostics, state.optionsByName, env),
		parsers:      newFeatureParsers(state),
		config:       state.config,
		seen:         state.seen,
	}
	r.optionTable = buildOptionTable(r)
	for i := range r.optionTable {
		o := &r.optionTable[i]
		o.slot = cmp.Or(o.slot, o.name)
		for _, name := range append(o.aliases, o.name) {
			r.options[name] = *o
		}
	}
	return r
}

// run sends the entries through all steps and sets what is left.
func (ld *loader) run() {
	entries := ld.entries
	for _, step := range ld.steps() {
		entries = step(entries)
	}
	ld.recordSettings(entries)
	for _, first := range []bool{true, false} {
		for _, e := range entries {
			if o, isOption := ld.options[e.key]; !e.placeholder && isOption && o.priority == first {
				ld.apply(o, e)
			}
		}
	}
	for _, e := range entries {
		switch _, isOption := ld.options[e.key]; {
		case e.placeholder:
		case isOption:
			ld.warnPlaceholderClash(e)
		default:
			ld.reportForeignKey(e)
		}
	}
	ld.finish()
}

// steps are what the entries go through, in this order, until only options are left.
func (ld *loader) steps() []func([]entry) []entry {
	return []func([]entry) []entry{
		ld.includeInherited,
		ld.hoistEarlyEntries,
		ld.expandReferences,
		ld.dropOverridden,
	}
}

// dropOverridden drops what another entry stands in the place of: of single options all but the last, of places what the
// files say when the command line says something. What the command line says itself wins over files, also over
// those that it names.
func (ld *loader) dropOverridden(entries []entry) []entry {
	last := map[string]int{} // by slot
	for i, e := range entries {
		if o, isOption := ld.options[e.key]; isOption && !e.placeholder {
			if before, found := last[o.slot]; !found || e.fromCommandLine() || !entries[before].fromCommandLine() {
				last[o.slot] = i
			}
		}
	}
	var kept []entry
	for i, e := range entries {
		o, isOption := ld.options[e.key]
		if isOption && !e.placeholder {
			winner := last[o.slot]
			if o.kind.single() && i != winner || o.kind == kindAddressList && entries[winner].fromCommandLine() && !e.fromCommandLine() {
				ld.warnOverriddenSubscriptionServer(e, entries[winner])
				continue
			}
		}
		kept = append(kept, e)
	}
	return kept
}

func (ld *loader) apply(o option, e entry) {
	ld.seen[o.name], ld.seen[o.slot] = e.position, e.position
	if e.value == "" && o.kind != kindBool && o.kind != kindBare {
		ld.fail(e.position, fmt.Errorf("%s: no value: it wants %s", e.key, o.argument()))
		return
	}
	hint := ""
	if strings.Contains(e.value, " ;") || strings.Contains(e.value, " #") {
		hint = "; a comment needs a line of its own, or it belongs to the value"
	}
	for _, err := range flattenErrors(o.set(e)) {
		ld.fail(e.position, fmt.Errorf("%s: %w%s", e.key, err, hint))
	}
}

// defaultDataDir is where a node's data is when the ini does not say: where it has been, else in $COHORT_DATA if there is one.
func (ld *loader) defaultDataDir() string {
	dir := "." + string(filepath.Separator) + filepath.Join("cohort-data", ld.config.Node)
	envDir, given := ld.env("COHORT_DATA")
	if _, err := os.Stat(dir); given && envDir != "" && err != nil {
		return envDir
	}
	return dir
}

// finish fills in what was not asked for, and checks what only the whole can show.
func (ld *loader) finish() {
	c := ld.config
	if c.Node == "" {
		c.Node = defaultNodeName()
	}
	if c.Data == "" {
		c.Data = ld.defaultDataDir()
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
	if _, given := ld.seen["auth-throttle"]; !given {
		c.Throttle, _ = auth.ParseThrottle(auth.DefaultThrottle) // it is well formed
	}
	ld.parsers.finish()
	ld.validate()
}

// defaultNodeName is the name of the machine, as far as it may be the name of a node.
func defaultNodeName() string {
	name, err := os.Hostname()
	if err != nil || setName(&name)(entry{value: name}) != nil {
		return "node"
	}
	return name
}

// warnOverriddenSubscriptionServer tells of an address for announcements whose place another one takes: each router of uWSGI has its own.
func (ld *loader) warnOverriddenSubscriptionServer(e, winner entry) {
	if ld.options[e.key].name == subscriptionServer && e.value != winner.value && e.fromCommandLine() == winner.fromCommandLine() {
		ld.notice(e.position, "%s = %s: nobody listens there, since %s = %s (%s) takes its place: there is one address for all, so let every application announce itself at that one",
			e.key, e.value, winner.key, winner.value, winner.position)
	}
}

// result puts mistakes and notices in the order in which they stand in the files, file by file as they were opened,
// what was given on the command line last. A file that was read twice says the same twice, which is told once.
func (ld *loader) result() (*Config, error) {
	slices.SortStableFunc(ld.errs, func(a, b *Error) int {
		return ld.comparePositions(position{a.File, a.Line}, position{b.File, b.Line})
	})
	slices.SortStableFunc(ld.notices, func(a, b pendingNotice) int { return ld.comparePositions(a.position, b.position) })
	reported := map[string]bool{}
	for _, n := range ld.notices {
		text := n.position.String() + ": " + n.text
		if n.file != commandLine && reported[text] {
			continue
		}
		reported[text] = true
		ld.config.Notices = append(ld.config.Notices, text)
	}
	var errs []error
	for _, e := range ld.errs {
		e.From = ld.includeChain(e.File)
		if text := e.Error(); e.File == commandLine || !reported[text] {
			reported[text] = true
			errs = append(errs, e)
		}
	}
	ld.config.Texts = map[string][]byte{}
	for file, text := range ld.texts {
		ld.config.Texts[file] = []byte(text)
	}
	return ld.config, errors.Join(errs...)
}
