package config

import (
	"slices"
	"strings"
)

// Option tells of an option, of cohort's or of uWSGI's.
type Option struct {
	Name        string   `json:"name"`
	Aliases     []string `json:"aliases,omitempty"`
	Group       string   `json:"group,omitempty"`
	Argument    string   `json:"argument,omitempty"` // none: it is a yes or no, or stands alone
	Help        string   `json:"help"`
	Default     string   `json:"default,omitempty"`
	Repeat      string   `json:"repeat,omitempty"` // what it means that it stands there twice
	Disposition string   `json:"fate"`             // works, idle, no effect, cannot be
}

// Options are all options of cohort in the order of the help, then those of uWSGI that it has not, in the order of
// their names.
func Options() []Option {
	ld := newLoader(nil)
	var all []Option
	for _, o := range ld.optionTable {
		argument, what, _ := o.splitHelp()
		f := dispositionSupported
		if o.noOp {
			f = dispositionNoOp
		}
		all = append(all, Option{
			Name: o.name, Aliases: o.aliases, Group: o.group, Argument: argument, Help: what,
			Default: o.defaultText, Repeat: o.kind.String(), Disposition: f.String(),
		})
	}
	for _, name := range uwsgiOptionNames() {
		f, reason := ld.classify(name)
		all = append(all, Option{Name: name, Help: reason.Error(), Disposition: f.String()})
	}
	return all
}

// Search gives the options that every word is found in: in their names, or in what is said of them. The one word may
// be the name of an option, which comes alone then, or of a group. Without a word all options of cohort come.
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
		if o.Group != "" { // what is said of uWSGI's options is the same for hundreds
			text += " " + o.Group + " " + strings.ToLower(o.Help)
		}
		return slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(text, strings.ToLower(w)) })
	})
}
