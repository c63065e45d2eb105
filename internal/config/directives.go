package config

import "github.com/cohortd/cohort/internal/config/syntax"

// directives makes the rows of the words that act at once, while the lines behind them are still to be read.
func (pp *preprocessor) directives() []option {
	row := func(name, help string, now func(*sourceFile, entry), aliases ...string) option {
		return option{name: name, help: help, group: groupLanguage, kind: kindList, directive: now, aliases: aliases}
	}
	rows := []option{
		row("set", "NAME=VALUE: the same as the line NAME = VALUE", pp.setDirective),
		row("set-placeholder", "NAME=VALUE: a value for %(NAME), and never an option", pp.setDirective, "set-ph"),
		row("include", "FILE[:SECTION]: read the file here; its name tells whether it is ini, yaml, json or xml", pp.includeDirective(syntax.Auto)),
		row("ini", "[FILE]:SECTION or FILE: read an ini file here, or another section of this one", pp.includeDirective(syntax.INI)),
		row("yaml", "FILE[:SECTION]: read a YAML file here", pp.includeDirective(syntax.YAML), "yml"),
		row("json", "FILE[:SECTION]: read a JSON file here", pp.includeDirective(syntax.JSON), "js"),
		row("xml", "FILE[:ID]: read an XML file here", pp.includeDirective(syntax.XML), "xmlconfig"),
		{name: "inherit", help: "FILE[:SECTION]: read the file behind all others; its name may have %(), $() and @()", group: groupLanguage, kind: kindList, set: ignore},
		row("declare-option", "NAME=OPTION=VALUE[;OPTION=VALUE...]: a new option that stands for others, with $1 for the first word of its value; they come before all that are not made so", pp.declareMacro),
		row("declare-option2", "NAME=OPTION=VALUE[;OPTION=VALUE...]: the same, and they stay where they are", pp.declareMacro),
		row("for", "WORD WORD...: the lines behind it once for each word, which is %(_) there", pp.loopDirective(splitWords)),
		row("for-glob", "PATTERN: once for each file of that name", pp.loopDirective(globItems)),
		row("for-readline", "FILE: once for each line of the file", pp.loopDirective(fileLines)),
		row("for-times", "N: once for each number from 1 to N", pp.loopDirective(countItems)),
		row("endfor", "ends a for", pp.strayEnd, "end-for"),
	}
	for _, c := range conditions {
		var names, notNames []string
		for _, alias := range c.aliases {
			names = append(names, "if-"+alias, "if"+alias)
			notNames = append(notNames, "if-not-"+alias, "ifnot"+alias)
		}
		argument, what := c.splitHelp()
		rows = append(rows,
			row("if-"+c.name, argument+"the lines behind it count if "+what, pp.conditionDirective(c, false), append(names, "if"+c.name)...),
			row("if-not-"+c.name, argument+"the lines behind it count unless "+what, pp.conditionDirective(c, true), append(notNames, "ifnot"+c.name)...))
	}
	rows = append(rows,
		row("else", "the lines behind it count if those before did not", pp.strayElse),
		row("endif", "ends an if; the word end ends both", pp.strayEnd, "end-if", "end"))
	for i, o := range rows {
		_, _, takes := o.splitHelp()
		if !takes {
			rows[i].kind = kindBare
		}
		rows[i].opensBlock = isBlockStart(o.name)
	}
	return rows
}
