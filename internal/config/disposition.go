package config

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cohortd/cohort/internal/config/syntax"
	"github.com/cohortd/cohort/internal/gateway/wsgi"
	"github.com/cohortd/cohort/internal/suggest"
)

// disposition is how cohort treats a configuration key.
type disposition int

const (
	dispositionSupported   disposition = iota
	dispositionPlaceholder             // not an option, but referenced by a %(name) or an if-opt
	dispositionNoOp                    // accepted silently; cohort needs no such setting
	dispositionIgnored                 // accepted with a notice; has no effect
	dispositionUnsupported
	dispositionUnknown // neither a cohort nor a uWSGI option
)

func (d disposition) String() string {
	return [...]string{"supported", "placeholder", "no-op", "ignored", "unsupported", "unknown"}[d]
}

// classify returns the disposition of a configuration key. Unless the key is supported or a placeholder, the error
// explains why.
func (ld *loader) classify(key string) (disposition, error) {
	if o, isOption := ld.options[key]; isOption && o.noOp && !ld.input.Referenced[key] {
		_, what, _ := o.splitHelp()
		return dispositionNoOp, fmt.Errorf("option %q is not needed: %s", key, strings.TrimPrefix(what, "a uWSGI option that is not needed; "))
	} else if isOption {
		return dispositionSupported, nil
	}

	if ld.input.IsMacro(key) || ld.parsers.appServer.passes(key) {
		return dispositionSupported, nil
	}

	isPluginDir := key == "plugins-dir" || key == "plugin-dir"
	if language := ld.parsers.appServer.app.Language; isPluginDir && language != wsgi.Python {
		return dispositionIgnored, fmt.Errorf("option %q has no effect: uwsgi loads the system's plugin, and with it the system's %s; %s",
			key, language, wsgi.OwnPluginAdvice)
	}

	k := lookupUWSGIOption(key)
	if ld.input.Referenced[key] && k.class != classIgnored && k.class != classNoOp {
		return dispositionPlaceholder, nil
	}

	switch k.class {
	case classPassed:
		needed := "Python, Perl or Ruby"
		if language, specific := optionLanguage(key); specific {
			needed = language.String()
		}
		return dispositionIgnored, fmt.Errorf("option %q has no effect without a %s application; with one, it is passed to uwsgi", key, needed)
	case classIgnored:
		return dispositionIgnored, fmt.Errorf("option %q has no effect: %s", key, k.reason)
	case classNoOp:
		return dispositionNoOp, fmt.Errorf("option %q is not needed: %s", key, k.reason)
	case classUnsupported:
		return dispositionUnsupported, fmt.Errorf("option %q %s", key, k.reason)
	}

	if advice, found := suggest.NginxDirective(key); found {
		return dispositionUnknown, errors.New(advice)
	}

	suggestion, misspelt := ld.suggestOption(key)
	switch {
	case !syntax.IsName(key):
		return dispositionUnknown, errors.New("invalid option name: use NAME = VALUE, with letters, digits and '-' in the name")
	case misspelt:
		return dispositionUnknown, misspellingError{key, suggestion}
	}
	return dispositionUnknown, fmt.Errorf("unknown option %q, and no %%(%s) uses it as a placeholder", key, key)
}

// misspellingError reports an unknown option whose name is close to that of a known option.
type misspellingError struct{ key, suggestion string }

func (m misspellingError) Error() string {
	return fmt.Sprintf("unknown option %q; did you mean %s?", m.key, m.suggestion)
}
