package config

import (
	"cmp"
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
		word := args[i]
		at := position{commandLine, i + 1}
		after := previous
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
			if lookupUWSGIOption(key).class != classUnknown && isFileName(value) {
				pp.notice(at, "%s is read as the value of --%s; if it is a configuration file, put it before the options", truncate(value), key)
			}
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
		return err == nil || (o.acceptsText && !isFileName(next))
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
		if (dashes && slices.Contains(includeDirectives, ld.options[name].name)) || (!dashes && isFileName(word)) {
			return true
		}
	}
	return false
}

// SplitArgs splits the arguments of a subcommand into the path and the args of [Load]. The path is the first argument,
// unless that is an option. It is then empty, except for a file that Load would not recognize among the options:
//
//   - a file without a known extension that follows a boolean option, and
//   - the only file, if it follows an option that cohort does not define, such as uWSGI's --enable-threads.
func SplitArgs(args []string) (path string, rest []string) {
	if len(args) > 0 && !strings.HasPrefix(args[0], "--") {
		return args[0], args[1:]
	}

	ld := newLoader(nil)
	first, hasFile := ld.firstFile(args)
	for i := 1; i < len(args) && (!hasFile || i+1 < first.line); i++ {
		key, isFlag := strings.CutPrefix(args[i-1], "--")
		word := args[i]
		if !isFlag || strings.HasPrefix(word, "-") {
			continue
		}

		key, value, hasValue := strings.Cut(key, "=")
		flag := i - 1
		if _, err := parseStrictBool(word); err == nil && !hasValue {
			if i+1 == len(args) || strings.HasPrefix(args[i+1], "-") || (hasFile && i+2 == first.line) {
				continue
			}
			i++
			value = word
			hasValue = true
			word = args[i]
		}

		o, isOption := ld.options[key]
		file, _ := splitSection(word)
		var isMain bool
		switch {
		case !isOption:
			isMain = !hasFile && isFileName(word)
		case o.kind != kindBool:
		case o.acceptsText && !hasValue:
			isMain = !hasFile && exists(file)
		default:
			isMain = !hasFile || exists(file)
		}

		if isMain {
			// The equals sign keeps the option from consuming the argument that now follows it.
			return word, slices.Concat(args[:flag], []string{"--" + key + "=" + value}, args[i+1:])
		}
	}
	return "", args
}

// NameOf returns the name of a configuration for messages: the first file in the arguments of a subcommand, or
// "command line" if there is none.
func NameOf(args []string) string {
	if path, _ := SplitArgs(args); path != "" {
		return path
	}
	first, _ := newLoader(nil).firstFile(args)
	return cmp.Or(first.file, first.value, commandLine)
}

// firstFile returns the first argument that names a configuration file, directly or with an option such as --ini FILE.
func (pp *preprocessor) firstFile(args []string) (commandLineArg, bool) {
	for _, a := range pp.parseArgs(args) {
		if a.file != "" || slices.Contains(includeDirectives, pp.options[a.key].name) {
			return a, true
		}
	}
	return commandLineArg{}, false
}
