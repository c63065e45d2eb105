package config

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// fate is what becomes of an option.
type fate int

const (
	works       fate = iota
	placeholder      // no option, but some %(name) or if-opt asks for it
	idle             // accepted, and there is nothing to do
	noEffect         // accepted, and told
	cannotBe
	strange // nobody knows it
)

func (f fate) String() string {
	return [...]string{"works", "placeholder", "idle", "no effect", "cannot be", "unknown"}[f]
}

// fate judges the name of an option. The error says more, where there is more to say.
func (r *reader) fate(key string) (fate, error) {
	if o, ours := r.options[key]; ours && o.idle && !r.used[key] {
		_, what, _ := o.splitHelp()
		return idle, fmt.Errorf("option %q has nothing to do here: %s", key, strings.TrimPrefix(what, "accepted; "))
	} else if ours {
		return works, nil
	}
	if _, made := r.macros[key]; made {
		return works, nil
	}
	k := known(key)
	if r.used[key] && k.class != accepted && k.class != silent {
		return placeholder, nil
	}
	switch k.class {
	case accepted:
		return noEffect, fmt.Errorf("option %q has no effect: %s", key, k.why)
	case silent:
		return idle, fmt.Errorf("option %q has nothing to do here: %s", key, k.why)
	case refused:
		return cannotBe, fmt.Errorf("option %q %s", key, k.why)
	}
	near, misspelt := r.nearest(key)
	switch {
	case !syntax.IsName(key):
		return strange, errors.New("this is no option: write NAME = VALUE, with letters, digits and - in the name")
	case misspelt:
		return strange, misspelling{key, near}
	}
	return strange, fmt.Errorf("there is no option %q, and no %%(%s) uses it as a placeholder", key, key)
}

// misspelling is the name of an option with some letters wrong.
type misspelling struct{ key, near string }

func (m misspelling) Error() string {
	return fmt.Sprintf("there is no option %q: did you mean %s?", m.key, m.near)
}
