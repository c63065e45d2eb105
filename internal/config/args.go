package config

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// commandLineArg is an option or a configuration file name given on the command line.
type commandLineArg struct {
	entry
	file string
}

// parseArgs parses the command-line arguments that follow the main file. It also records their values for if-opt
// conditions in the files, up to the first if or for directive on the command line.
func (pp *preprocessor) parseArgs(args []string) (list []commandLineArg) {
	previous := "" // the option that directly precedes args[i], if any
	for i := 0; i < len(args); i++ {
		word, at, after := args[i], position{commandLine, i + 1}, previous
		previous = ""
		name, dashes := strings.CutPrefix(word, "--")
		switch {
		case !dashes && isFileName(word):
			list = append(list, commandLineArg{entry: entry{position: at}, file: word})
			continue
		case !dashes || name == "":
			pp.fail(at, pp.strayArgumentError(word, after))
			continue
		}
		key, value, given := strings.Cut(name, "=")
		if !given && i+1 < len(args) && pp.takesValue(key, args[i+1]) {
			i++
			value = args[i]
		}
		previous = key
		list = append(list, commandLineArg{entry: entry{position: at, key: key, value: value}})
	}
	for _, a := range list {
		e := a.entry
		if pp.opensBlock(e.key) {
			break
		}
		if pp.options[e.key].group == groupLanguage {
			derived, err := pp.parseAssignment(e)
			if !strings.HasPrefix(e.key, "set") || err != nil {
				continue
			}
			e = derived
		}
		if _, given := pp.commandLineValues[e.key]; !given {
			pp.commandLineValues[e.key] = e.value
		}
	}
	return list
}

// isFileName reports whether a command-line argument has the extension of a configuration file.
func isFileName(word string) bool {
	file, _ := splitSection(word)
	return slices.Contains([]string{".ini", ".yaml", ".yml", ".json", ".xml"}, filepath.Ext(file))
}

// processArgs preprocesses the parsed command-line arguments in order.
func (pp *preprocessor) processArgs(list []commandLineArg) {
	s := &sourceFile{file: commandLine}
	for _, a := range list {
		if a.file != "" {
			pp.include(s, entry{}, a.file, syntax.Auto)
			continue
		}
		pp.processEntry(s, a.entry)
	}
	pp.checkBlockClosed(s)
}

// takesValue reports whether the option key consumes next, the following command-line argument. Unknown options are
// assumed to take a value. The value of a boolean option is optional, so a file name or a misspelled word is not
// consumed: it would silently mean yes.
func (pp *preprocessor) takesValue(key, next string) bool {
	o, isOption := pp.options[key]
	switch {
	case strings.HasPrefix(next, "--"):
		return false
	case isOption && o.kind == kindBool:
		_, err := parseStrictBool(next)
		return err == nil || o.acceptsText && !isFileName(next)
	}
	return !isOption || o.kind != kindBare
}

// strayArgumentError returns the error for an argument that is not an option, a value or a file name. after is the
// option that precedes it, or "".
func (pp *preprocessor) strayArgumentError(word, after string) error {
	advice := "use --name value or --name=value"
	if o, isOption := pp.options[after]; isOption && !strings.HasPrefix(word, "-") {
		switch {
		case o.kind == kindBool && !o.acceptsText:
			advice = fmt.Sprintf("the value of --%s is yes or no", after)
		case o.kind == kindBare:
			advice = fmt.Sprintf("--%s takes no value", after)
		default:
			advice = fmt.Sprintf("if it is part of the value of --%s, put the whole value in quotes", after)
		}
	}
	return fmt.Errorf("%s is not an option; %s", quoteName(word), advice)
}

// NamesFile reports whether the arguments of a subcommand name a configuration file, either directly or with an option
// such as --ini FILE.
func NamesFile(args []string) bool {
	ld := newLoader(nil)
	for _, word := range args {
		name, dashes := strings.CutPrefix(word, "--")
		name, _, _ = strings.Cut(name, "=")
		if dashes && slices.Contains(includeDirectives, ld.options[name].name) || !dashes && isFileName(word) {
			return true
		}
	}
	return false
}
