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
	for i := 0; i < len(args); i++ {
		word, at := args[i], position{commandLine, i + 1}
		name, dashes := strings.CutPrefix(word, "--")
		switch {
		case !dashes && isFileName(word):
			list = append(list, commandLineArg{entry: entry{position: at}, file: word})
			continue
		case !dashes || name == "":
			pp.fail(at, fmt.Errorf("%s is not an option; use --name value or --name=value", quoteName(word)))
			continue
		}
		key, value, given := strings.Cut(name, "=")
		if !given && pp.takesValue(key) && i+1 < len(args) && !strings.HasPrefix(args[i+1], "--") {
			i++
			value = args[i]
		}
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

// takesValue reports whether the option key consumes the next command-line argument. Unknown options are assumed to do
// so.
func (pp *preprocessor) takesValue(key string) bool {
	o, isOption := pp.options[key]
	return !isOption || o.kind != kindBool && o.kind != kindBare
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
