package config

import (
	"errors"
	"strings"

	"github.com/cohortd/cohort/legion"
)

// validate asks each part what it thinks of its Config. The parts do not know where a value was written; it is
// looked up by what their errors begin with.
func (ld *loader) validate() {
	failedAt := map[position]bool{}
	for _, e := range ld.errs {
		failedAt[position{e.File, e.Line}] = true
	}
	c := ld.config
	timeout := c.Raft.ControlTimeout
	ld.reportAll(c.Cluster.Check(), ld.seen["cluster"], failedAt)
	ld.reportAll(c.Raft.Check(), ld.seen["cluster"], failedAt)
	for _, l := range c.Legions {
		at := ld.parsers.legions.definedAt[l.Name]
		if timing, given := ld.seen["legion-timing "+l.Name]; given {
			at = timing
		}
		ld.reportAll(l.Check(legion.Raft{Heartbeat: timeout, Election: timeout, LeaderLease: timeout}), at, failedAt)
	}
	ld.reportAll(c.allListeners().Check(), ld.seen["http-socket"], failedAt)
	ld.reportAll(c.WebDAV.Check(), ld.seen["webdav-mount"], failedAt)
	for _, err := range flattenErrors(c.Gateway.Dated()) {
		at, err := ld.locateError(err, ld.seen["http-socket"])
		ld.notice(at, "%v", err)
	}
}

// reportAll gives each of joined mistakes its place. Where something was said while the entries were read, the
// rest only follows from it.
func (ld *loader) reportAll(err error, fallback position, failedAt map[position]bool) {
	for _, err := range flattenErrors(err) {
		if at, err := ld.locateError(err, fallback); !failedAt[at] {
			ld.fail(at, err)
		}
	}
}

// locateError finds the place that an error begins with, or the option that it begins with.
func (ld *loader) locateError(err error, fallback position) (position, error) {
	text := err.Error()
	for _, e := range ld.entries {
		if rest, found := strings.CutPrefix(text, e.position.String()+": "); found {
			at := e.position
			if e.fromCommandLine() {
				at.line = 0 // it may be any word
			}
			return at, errors.New(rest)
		}
	}
	at, longest := fallback, 0
	for _, o := range ld.optionTable {
		if where, given := ld.seen[o.slot]; given && len(o.name) > longest && strings.HasPrefix(text, o.name) {
			at, longest = where, len(o.name)
		}
	}
	if at == (position{}) {
		at = ld.mainFile
	}
	return at, err
}

// flattenErrors takes joined mistakes apart, at any depth.
func flattenErrors(err error) []error {
	joined, ok := err.(interface{ Unwrap() []error })
	switch {
	case err == nil:
		return nil
	case !ok:
		return []error{err}
	}
	var all []error
	for _, e := range joined.Unwrap() {
		all = append(all, flattenErrors(e)...)
	}
	return all
}
