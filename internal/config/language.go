package config

import "github.com/cohortd/cohort/internal/config/syntax"

// directives makes the rows of the words that act at once, while the lines behind them are still to be read.
func (r *preprocessor) directives() []option {
	row := func(name, help string, now func(*source, entry), aliases ...string) option {
		return option{name: name, help: help, group: groupLanguage, kind: list, now: now, aliases: aliases}
	}
	rows := []option{
		row("set", "NAME=VALUE: the same as the line NAME = VALUE", r.set),
		row("set-placeholder", "NAME=VALUE: a value for %(NAME), and never an option", r.set, "set-ph"),
		row("include", "FILE[:SECTION]: read the file here; its name tells whether it is ini, yaml, json or xml", r.reads(syntax.Auto)),
		row("ini", "[FILE]:SECTION or FILE: read an ini file here, or another section of this one", r.reads(syntax.INI)),
		row("yaml", "FILE[:SECTION]: read a YAML file here", r.reads(syntax.YAML), "yml"),
		row("json", "FILE[:SECTION]: read a JSON file here", r.reads(syntax.JSON), "js"),
		row("xml", "FILE[:ID]: read an XML file here", r.reads(syntax.XML), "xmlconfig"),
		{name: "inherit", help: "FILE[:SECTION]: read the file behind all others; its name may have %(), $() and @()", group: groupLanguage, kind: list, set: ignore},
		row("declare-option", "NAME=OPTION=VALUE[;OPTION=VALUE...]: a new option that stands for others, with $1 for the first word of its value; they come before all that are not made so", r.declare),
		row("declare-option2", "NAME=OPTION=VALUE[;OPTION=VALUE...]: the same, and they stay where they are", r.declare),
		row("for", "WORD WORD...: the lines behind it once for each word, which is %(_) there", r.loop(words)),
		row("for-glob", "PATTERN: once for each file of that name", r.loop(globbed)),
		row("for-readline", "FILE: once for each line of the file", r.loop(fileLines)),
		row("for-times", "N: once for each number from 1 to N", r.loop(times)),
		row("endfor", "ends a for", r.strayEnd, "end-for"),
	}
	for _, c := range conditions {
		var names, notNames []string
		for _, alias := range c.aliases {
			names = append(names, "if-"+alias, "if"+alias)
			notNames = append(notNames, "if-not-"+alias, "ifnot"+alias)
		}
		argument, what := c.argument()
		rows = append(rows,
			row("if-"+c.name, argument+"the lines behind it count if "+what, r.when(c, false), append(names, "if"+c.name)...),
			row("if-not-"+c.name, argument+"the lines behind it count unless "+what, r.when(c, true), append(notNames, "ifnot"+c.name)...))
	}
	rows = append(rows,
		row("else", "the lines behind it count if those before did not", r.strayElse),
		row("endif", "ends an if; the word end ends both", r.strayEnd, "end-if", "end"))
	for i, o := range rows {
		_, _, takes := o.splitHelp()
		if !takes {
			rows[i].kind = mark
		}
		rows[i].block = isOpener(o.name)
	}
	return rows
}
