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

// reader runs one Load. It passes the input through the preprocessor, dispatches each resulting entry to the parser
// of its option, and validates the result.
type reader struct {
	*preprocessor
	parsers *parsers
	config  *Config
	rows    []option
	seen    map[string]place // shared with the parsers
	guesses int              // at what was meant by a name
}

func newReader(env func(string) (string, bool)) *reader {
	state := &parserState{
		diagnostics:   newDiagnostics(),
		config:        &Config{Logs: Logs{Files: logger.Config{Lost: new(atomic.Uint64)}}},
		optionsByName: map[string]option{},
		seen:          map[string]place{},
	}
	r := &reader{
		preprocessor: newPreprocessor(state.diagnostics, state.optionsByName, env),
		parsers:      newParsers(state),
		config:       state.config,
		seen:         state.seen,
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
	r.parsers.finish()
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

// unheard tells of an address for announcements whose place another one takes: each router of uWSGI has its own.
func (r *reader) unheard(e, winner entry) {
	if r.options[e.key].name == subscriptionServer && e.value != winner.value && e.fromCommandLine() == winner.fromCommandLine() {
		r.notice(e.place, "%s = %s: nobody listens there, since %s = %s (%s) takes its place: there is one address for all, so let every application announce itself at that one",
			e.key, e.value, winner.key, winner.value, winner.place)
	}
}

// result puts mistakes and notices in the order in which they stand in the files, file by file as they were opened,
// what was given on the command line last. A file that was read twice says the same twice, which is told once.
func (r *reader) result() (*Config, error) {
	slices.SortStableFunc(r.mistakes, func(a, b *Error) int {
		return r.comparePlaces(place{a.File, a.Line}, place{b.File, b.Line})
	})
	slices.SortStableFunc(r.remarks, func(a, b remark) int { return r.comparePlaces(a.place, b.place) })
	told := map[string]bool{}
	for _, n := range r.remarks {
		text := n.place.String() + ": " + n.text
		if n.file != commandLine && told[text] {
			continue
		}
		told[text] = true
		r.config.Notices = append(r.config.Notices, text)
	}
	var errs []error
	for _, e := range r.mistakes {
		e.From = r.from(e.File)
		if text := e.Error(); e.File == commandLine || !told[text] {
			told[text] = true
			errs = append(errs, e)
		}
	}
	r.config.Texts = map[string][]byte{}
	for file, text := range r.texts {
		r.config.Texts[file] = []byte(text)
	}
	return r.config, errors.Join(errs...)
}
