package config

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// disposition is what becomes of an option.
type disposition int

const (
	dispositionSupported   disposition = iota
	dispositionPlaceholder             // no option, but some %(name) or if-opt asks for it
	dispositionNoOp                    // accepted, and there is nothing to do
	dispositionIgnored                 // accepted, and told
	dispositionUnsupported
	dispositionUnknown // nobody knows it
)

func (f disposition) String() string {
	return [...]string{"works", "placeholder", "idle", "no effect", "cannot be", "unknown"}[f]
}

// classify judges the name of an option. The error says more, where there is more to say.
func (ld *loader) classify(key string) (disposition, error) {
	if o, isOption := ld.options[key]; isOption && o.noOp && !ld.used[key] {
		_, what, _ := o.splitHelp()
		return dispositionNoOp, fmt.Errorf("option %q has nothing to do here: %s", key, strings.TrimPrefix(what, "accepted; "))
	} else if isOption {
		return dispositionSupported, nil
	}
	if _, derived := ld.macros[key]; derived {
		return dispositionSupported, nil
	}
	k := lookupUWSGIOption(key)
	if ld.used[key] && k.class != classIgnored && k.class != classNoOp {
		return dispositionPlaceholder, nil
	}
	switch k.class {
	case classIgnored:
		return dispositionIgnored, fmt.Errorf("option %q has no effect: %s", key, k.reason)
	case classNoOp:
		return dispositionNoOp, fmt.Errorf("option %q has nothing to do here: %s", key, k.reason)
	case classUnsupported:
		return dispositionUnsupported, fmt.Errorf("option %q %s", key, k.reason)
	}
	suggestion, misspelt := ld.suggestOption(key)
	switch {
	case !syntax.IsName(key):
		return dispositionUnknown, errors.New("this is no option: write NAME = VALUE, with letters, digits and - in the name")
	case misspelt:
		return dispositionUnknown, misspellingError{key, suggestion}
	}
	return dispositionUnknown, fmt.Errorf("there is no option %q, and no %%(%s) uses it as a placeholder", key, key)
}

// misspellingError is the name of an option with some letters wrong.
type misspellingError struct{ key, suggestion string }

func (m misspellingError) Error() string {
	return fmt.Sprintf("there is no option %q: did you mean %s?", m.key, m.suggestion)
}
