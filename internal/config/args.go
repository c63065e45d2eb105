package config

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// commandLineArg is an option of the command line, or a file.
type commandLineArg struct {
	entry
	file string
}

// parseArgs reads the options that stand after the file on the command line. What they say is known to every
// if-opt of the files, as far as no if or for of their own stands before it.
func (pp *preprocessor) parseArgs(args []string) (list []commandLineArg) {
	for i := 0; i < len(args); i++ {
		word, at := args[i], position{commandLine, i + 1}
		name, dashes := strings.CutPrefix(word, "--")
		switch {
		case !dashes && isFileName(word):
			list = append(list, commandLineArg{entry: entry{position: at}, file: word})
			continue
		case !dashes || name == "":
			pp.fail(at, fmt.Errorf("%s is no option: write --name value or --name=value", quoteName(word)))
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

// isFileName tells a file from a word that should have been an option.
func isFileName(word string) bool {
	file, _ := splitSection(word)
	return slices.Contains([]string{".ini", ".yaml", ".yml", ".json", ".xml"}, filepath.Ext(file))
}

// processArgs sends the words of the command line on their way, in their order.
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

// takesValue tells whether the next word belongs to an option. Of an option that is not ours nobody knows,
// and a word that is no option itself is taken for its value.
func (pp *preprocessor) takesValue(key string) bool {
	o, isOption := pp.options[key]
	return !isOption || o.kind != kindBool && o.kind != kindBare
}

// NamesFile tells whether the words behind a verb name a file of options, by itself or as --ini FILE.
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
