package config

import (
	"slices"
	"strings"
)

// Option describes a cohort or uWSGI option for help output.
type Option struct {
	Name        string   `json:"name"`
	Aliases     []string `json:"aliases,omitempty"`
	Group       string   `json:"group,omitempty"`
	Argument    string   `json:"argument,omitempty"` // empty for boolean and bare options
	Help        string   `json:"help"`
	Default     string   `json:"default,omitempty"`
	Repeat      string   `json:"repeat,omitempty"` // the effect of giving the option more than once
	Disposition string   `json:"disposition"`      // "supported", "no-op", "ignored" or "unsupported"
}

// Options returns all cohort options in help order, followed by the uWSGI options that cohort does not implement,
// sorted by name.
func Options() []Option {
	ld := newLoader(nil)
	var all []Option
	for _, o := range ld.optionTable {
		argument, what, _ := o.splitHelp()
		d := dispositionSupported
		if o.noOp {
			d = dispositionNoOp
		}
		all = append(all, Option{
			Name: o.name, Aliases: o.aliases, Group: o.group, Argument: argument, Help: what,
			Default: o.defaultText, Repeat: o.kind.String(), Disposition: d.String(),
		})
	}

	for _, name := range uwsgiOptionNames() {
		d, reason := ld.classify(name)
		all = append(all, Option{Name: name, Help: reason.Error(), Disposition: d.String()})
	}
	return all
}

// Search returns the options whose names or description contain all of words, ignoring case. A single word that is a
// group name selects that group, and one that is an option name selects only that option. With no words, Search returns
// all cohort options.
func Search(words ...string) []Option {
	all := Options()
	if len(words) == 0 {
		return slices.DeleteFunc(all, func(o Option) bool { return o.Group == "" })
	}

	if len(words) == 1 {
		if slices.Contains(Groups(), words[0]) {
			return slices.DeleteFunc(all, func(o Option) bool { return o.Group != words[0] })
		}
		named := func(o Option) bool { return o.Name == words[0] || slices.Contains(o.Aliases, words[0]) }
		if i := slices.IndexFunc(all, named); i >= 0 {
			return all[i : i+1]
		}
	}

	return slices.DeleteFunc(all, func(o Option) bool {
		text := strings.ToLower(o.Name + " " + strings.Join(o.Aliases, " "))
		if o.Group != "" { // unimplemented uWSGI options share descriptions, so match only their names
			text += " " + o.Group + " " + strings.ToLower(o.Help)
		}
		return slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(text, strings.ToLower(w)) })
	})
}
