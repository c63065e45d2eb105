package config

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
)

// argument returns the syntax of the option's value, for error messages.
func (o option) argument() string {
	if arg, _, found := o.splitHelp(); found {
		return arg
	}
	return "yes or no"
}

// splitHelp splits the help text "ARGUMENT: description" at the first ": ". Boolean and bare options have no argument.
func (o option) splitHelp() (argument, what string, found bool) {
	if o.kind == kindBool || o.kind == kindBare {
		return "", o.help, false
	}
	return strings.Cut(o.help, ": ")
}

// Help writes the help text for options to w, with a heading for each group.
func Help(w io.Writer, options []Option) {
	for i, o := range options {
		if group := cmp.Or(o.Group, "uwsgi"); i == 0 || group != cmp.Or(options[i-1].Group, "uwsgi") {
			if i > 0 {
				fmt.Fprintln(w)
			}
			fmt.Fprintf(w, "%s:\n", group)
		}
		what := o.Help
		if o.Default != "" {
			what += " (default " + o.Default + ")"
		}
		if len(o.Aliases) > 0 {
			what += "; also --" + strings.Join(o.Aliases, ", --")
		}
		fmt.Fprintf(w, "  --%s\n      %s\n", strings.TrimSpace(o.Name+" "+o.Argument), what)
	}
}

const lineWidth = 120

// Markdown writes the option reference (docs/options.md) to w: one table per group.
func Markdown(w io.Writer) {
	cell := strings.NewReplacer("|", `\|`)
	group := ""
	for _, o := range Options() {
		if o.Group == "" {
			break
		}
		if o.Group != group {
			if group != "" {
				fmt.Fprintln(w)
			}
			group = o.Group
			fmt.Fprintf(w, "## %s%s\n\n| option | value | default | if repeated | description |\n| --- | --- | --- | --- | --- |\n",
				strings.ToUpper(group[:1]), group[1:])
		}
		name := "`" + strings.Join(append([]string{o.Name}, o.Aliases...), "`, `") + "`"
		if o.Argument != "" {
			o.Argument = "`" + o.Argument + "`"
		}
		fmt.Fprintf(w, "| %s | %s | %s | %s | %s |\n", name, cell.Replace(o.Argument), cell.Replace(o.Default), o.Repeat, cell.Replace(o.Help))
	}
}

// UnimplementedMarkdown writes the uWSGI options that cohort does not implement (docs/uwsgi-options.md) to w, grouped by
// reason.
func UnimplementedMarkdown(w io.Writer) {
	for _, g := range uwsgiGroups {
		fmt.Fprintf(w, "## %s%s\n\n%s:", strings.ToUpper(g.title[:1]), g.title[1:], g.description())
		width := lineWidth
		for _, name := range slices.Sorted(strings.FieldsSeq(g.names)) {
			blank := " "
			if width += len(name) + 3; width > lineWidth {
				blank = "\n"
				width = len(name) + 2
			}
			fmt.Fprintf(w, "%s`%s`", blank, name)
		}
		fmt.Fprint(w, "\n\n")
	}
}
