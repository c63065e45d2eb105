package config

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// argument is an option of the command line, or a file.
type argument struct {
	entry
	file string
}

// arguments reads the options that stand after the file on the command line. What they say is known to every
// if-opt of the files, as far as no if or for of their own stands before it.
func (r *preprocessor) arguments(args []string) (list []argument) {
	for i := 0; i < len(args); i++ {
		word, at := args[i], place{commandLine, i + 1}
		name, dashes := strings.CutPrefix(word, "--")
		switch {
		case !dashes && isFileName(word):
			list = append(list, argument{entry: entry{place: at}, file: word})
			continue
		case !dashes || name == "":
			r.fail(at, fmt.Errorf("%s is no option: write --name value or --name=value", quoteName(word)))
			continue
		}
		key, value, given := strings.Cut(name, "=")
		if !given && r.takesValue(key) && i+1 < len(args) && !strings.HasPrefix(args[i+1], "--") {
			i++
			value = args[i]
		}
		list = append(list, argument{entry: entry{place: at, key: key, value: value}})
	}
	for _, a := range list {
		e := a.entry
		if r.opens(e.key) {
			break
		}
		if r.options[e.key].group == groupLanguage {
			made, err := r.setting(e)
			if !strings.HasPrefix(e.key, "set") || err != nil {
				continue
			}
			e = made
		}
		if _, given := r.ahead[e.key]; !given {
			r.ahead[e.key] = e.value
		}
	}
	return list
}

// isFileName tells a file from a word that should have been an option.
func isFileName(word string) bool {
	file, _ := splitPath(word)
	return slices.Contains([]string{".ini", ".yaml", ".yml", ".json", ".xml"}, filepath.Ext(file))
}

// commandLine sends the words of the command line on their way, in their order.
func (r *preprocessor) commandLine(list []argument) {
	s := &source{file: commandLine}
	for _, a := range list {
		if a.file != "" {
			r.include(s, entry{}, a.file, syntax.Auto)
			continue
		}
		r.feed(s, a.entry)
	}
	r.endOf(s)
}

// takesValue tells whether the next word belongs to an option. Of an option that is not ours nobody knows,
// and a word that is no option itself is taken for its value.
func (r *preprocessor) takesValue(key string) bool {
	o, ours := r.options[key]
	return !ours || o.kind != yesNo && o.kind != mark
}

// NamesFile tells whether the words behind a verb name a file of options, by itself or as --ini FILE.
func NamesFile(args []string) bool {
	r := newReader(nil)
	for _, word := range args {
		name, dashes := strings.CutPrefix(word, "--")
		name, _, _ = strings.Cut(name, "=")
		if dashes && slices.Contains(fileWords, r.options[name].name) || !dashes && isFileName(word) {
			return true
		}
	}
	return false
}
