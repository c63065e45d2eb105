package config

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/gateway/wsgi"
)

// perlNames are the options of uWSGI's psgi plugin that are passed to it.
const perlNames = `
perl-arg perl-args perl-auto-reload perl-auto-reload-ignore perl-exec perl-exec-post-fork perl-local-lib perl-no-die-catch perl-no-plack
psgi-enable-psgix-io`

// rubyNames are the options of uWSGI's rack, fiber and rbthreads plugins that are passed to them.
const rubyNames = `
fiber gemset rb-gc-freq rb-lib rb-require rbrequire rbthreads require ruby-gc-freq ruby-lib ruby-require rubyrequire rvm rvm-path
shared-rb-require shared-rbrequire shared-require shared-ruby-require shared-rubyrequire`

// pythonOnlyNames are the options of cohort that have no effect on a Perl or Ruby application.
const pythonOnlyNames = "callable wsgi-server virtualenv pythonpath import pyargv"

// recyclingNames are the options with which uwsgi stops a worker while the server keeps running.
const recyclingNames = "max-requests max-worker-lifetime reload-on-rss reload-on-as cheaper"

// versionedPluginPattern matches the name of a psgi or rack plugin that was built for one interpreter, such as rack_ruby31
// or rack_215. Its group is the unversioned name.
var versionedPluginPattern = regexp.MustCompile(`^(psgi|rack)[-_0-9][-\w]*(?:\.[0-9]+)*$`)

// languagePluginPattern matches the name of a plugin for Perl or Ruby.
var languagePluginPattern = regexp.MustCompile(`\b(psgi\w*|rack\w*|fiber|rbthreads)\b`)

// optionLanguage returns the language that a passed option requires, if that is Perl or Ruby.
func optionLanguage(name string) (wsgi.Language, bool) {
	switch {
	case slices.Contains(strings.Fields(perlNames), name):
		return wsgi.Perl, true
	case slices.Contains(strings.Fields(rubyNames), name):
		return wsgi.Ruby, true
	}
	return wsgi.Python, false
}

// setLanguageFile returns the setter of the option that defines a Perl or Ruby application.
func (p *appServerParser) setLanguageFile(language wsgi.Language) func(entry) error {
	return func(e entry) error { return p.addInLanguage(language, e, "/", wsgi.Mount{File: e.value}) }
}

// setLanguage records the language of the server, or returns an error if an earlier application has another one.
func (p *appServerParser) setLanguage(language wsgi.Language) error {
	if p.defined() && p.app.Language != language {
		return fmt.Errorf("%s already defines a %s application, and one server runs one language; "+
			"run the %s application in its own server: app = name=NAME,mount=/PREFIX,proto=uwsgi,cmd=COMMAND",
			p.mounts[0].entry.position, p.app.Language, language)
	}
	p.app.Language = language
	return nil
}

// selectPlugin records the last versioned name of the language's plugin in the plugin options, so that the application runs
// under the interpreter that the file names.
func (p *appServerParser) selectPlugin(entries []entry) {
	for _, e := range entries {
		if e.placeholder || p.optionsByName[e.key].name != "plugin" {
			continue
		}
		for _, name := range splitPlugins(e.value) {
			if match := versionedPluginPattern.FindStringSubmatch(name); match != nil && match[1] == p.app.Language.Option() {
				p.app.Plugin = name
			}
		}
	}
}

// noticeLegions adds a notice if a Perl or Ruby application runs beside a legion, of which its uwsgi is no member.
func (p *appServerParser) noticeLegions() {
	if len(p.config.Legions) == 0 {
		return
	}
	p.notice(p.mounts[0].entry.position, "i_am_the_lord is always false in a %s application; move such work to legion-cron or "+
		"legion-attach-daemon, or pass a request variable with route-if = lord:%s addvar:IS_LORD=1", p.app.Language, p.config.Legions[0].Name)
}

// finishLanguage completes the settings of a Perl or Ruby application, and adds a notice for each option that only
// Python has.
func (p *appServerParser) finishLanguage() {
	c := p.config
	a := &p.app
	a.Harakiri = c.Router.Harakiri
	for _, m := range c.Gateway.Mounts {
		if isAppServerMount(m) {
			m.Managed.Modifier1 = a.Language.Modifier1()
			m.Managed.Harakiri = a.Harakiri
		}
	}

	for name := range strings.FieldsSeq(pythonOnlyNames) {
		if at, given := p.seen[name]; given {
			p.notice(at, "option %q has no effect: it configures Python, and the application is written in %s", name, a.Language)
		}
	}
	a.Virtualenv = "" // must not be reported as missing
	p.noticeLegions()

	if !a.SharesRubyWorkers() {
		return
	}
	for _, s := range c.Options {
		if slices.Contains(strings.Fields(recyclingNames), s.Name) {
			p.notice(position{File: s.File, Line: s.Line},
				"%s aborts requests: uwsgi stops a Ruby worker without waiting for its other threads or fibers", s.Name)
		}
	}
}
