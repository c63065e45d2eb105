package config

import "github.com/cohortd/cohort/internal/config/syntax"

// directives returns the definitions of the preprocessor directives. Unlike options, they take effect while the file is
// being read.
func (pp *preprocessor) directives() []option {
	row := func(name, help string, now func(*sourceFile, entry), aliases ...string) option {
		return option{name: name, help: help, group: groupLanguage, kind: kindList, directive: now, aliases: aliases}
	}
	rows := []option{
		row("set", "NAME=VALUE: same as the line NAME = VALUE", pp.setDirective),
		row("set-placeholder", "NAME=VALUE: define %(NAME) without setting an option", pp.setDirective, "set-ph"),
		row("include", "FILE[:SECTION]: include a file here; its extension selects INI, or the experimental YAML, JSON or XML",
			pp.includeDirective(syntax.Auto)),
		row("ini", "[FILE]:SECTION or FILE: include an INI file, or another section of this file", pp.includeDirective(syntax.INI)),
		row("yaml", "FILE[:SECTION]: include a YAML file (experimental)", pp.includeDirective(syntax.YAML), "yml"),
		row("json", "FILE[:SECTION]: include a JSON file (experimental)", pp.includeDirective(syntax.JSON), "js"),
		row("xml", "FILE[:ID]: include an XML file (experimental)", pp.includeDirective(syntax.XML), "xmlconfig"),
		{
			name:  "inherit",
			help:  "FILE[:SECTION]: include a file after all other files; its name may contain %(), $() and @()",
			group: groupLanguage,
			kind:  kindList,
			set:   ignore,
		},
		row("declare-option", "NAME=OPTION=VALUE[;OPTION=VALUE...]: define a macro option that expands to other options, "+
			"with $1 for the first word of its value; they are applied before all other options", pp.declareMacro),
		row("declare-option2",
			"NAME=OPTION=VALUE[;OPTION=VALUE...]: like declare-option, but the generated options stay in place", pp.declareMacro),
		row("for", "WORD WORD...: repeat the following lines for each word, which is available as %(_)", pp.loopDirective(splitWords)),
		row("for-glob", "PATTERN: like for, over the paths that match PATTERN", pp.loopDirective(globItems)),
		row("for-readline", "FILE: like for, over the lines of FILE", pp.loopDirective(pp.fileLines)),
		row("for-times", "N: like for, over the numbers 1 to N", pp.loopDirective(countItems)),
		row("endfor", "end a for block", pp.strayEnd, "end-for"),
	}

	for _, c := range conditions {
		var names, notNames []string
		for _, alias := range c.aliases {
			names = append(names, "if-"+alias, "if"+alias)
			notNames = append(notNames, "if-not-"+alias, "ifnot"+alias)
		}
		argument, what := c.splitHelp()
		rows = append(rows,
			row("if-"+c.name, argument+"apply the following lines if "+what, pp.conditionDirective(c, false), append(names, "if"+c.name)...),
			row("if-not-"+c.name, argument+"apply the following lines unless "+what, pp.conditionDirective(c, true),
				append(notNames, "ifnot"+c.name)...))
	}

	rows = append(rows,
		row("else", "apply the following lines if the condition of the open if is false", pp.strayElse),
		row("endif", "end an if block; end closes either kind of block", pp.strayEnd, "end-if", "end"))
	for i, o := range rows {
		_, _, takes := o.splitHelp()
		if !takes {
			rows[i].kind = kindBare
		}
		rows[i].opensBlock = isBlockStart(o.name)
	}
	return rows
}
