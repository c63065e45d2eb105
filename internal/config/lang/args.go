package lang

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/config/errtext"
	"github.com/cohortd/cohort/internal/config/syntax"
)

// commandLineArg is an option or a configuration file name given on the command line.
type commandLineArg struct {
	Entry
	file string
}

// parseArgs parses the command-line arguments that follow the main file. It also records their values for if-opt
// conditions in the files, up to the first if or for directive on the command line.
func (pp *preprocessor) parseArgs(args []string) (list []commandLineArg) {
	previous := "" // the option that directly precedes args[i], if any
	for i := 0; i < len(args); i++ {
		word := args[i]
		at := Position{CommandLine, i + 1}
		after := previous
		previous = ""
		name, dashes := strings.CutPrefix(word, "--")
		switch {
		case !dashes && isFileName(word):
			list = append(list, commandLineArg{Position: at, file: word})
			continue
		case !dashes || name == "":
			pp.fail(at, pp.strayArgumentError(word, after))
			continue
		}

		key, value, given := strings.Cut(name, "=")
		if !given && i+1 < len(args) && pp.takesValue(key, args[i+1]) {
			i++
			value = args[i]
			if pp.option(key).Kind == Foreign && isFileName(value) {
				pp.notice(at, "%s is read as the value of --%s; if it is a configuration file, put it before the options",
					errtext.Truncate(value), key)
			}
		}

		previous = key
		list = append(list, commandLineArg{Position: at, Key: key, Value: value})
	}

	for _, a := range list {
		e := a.Entry
		if pp.opensBlock(e.Key) {
			break
		}

		if _, isDirective := pp.directives[e.Key]; isDirective {
			derived, err := pp.parseAssignment(e)
			if !strings.HasPrefix(e.Key, "set") || err != nil {
				continue
			}
			e = derived
		}

		if _, given := pp.commandLineValues[e.Key]; !given {
			pp.commandLineValues[e.Key] = e.Value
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
	s := &File{Name: CommandLine}
	for _, a := range list {
		if a.file != "" {
			pp.include(s, Entry{}, a.file, syntax.Auto)
			continue
		}
		pp.processEntry(s, a.Entry)
	}
	pp.checkBlockClosed(s)
}

// takesValue reports whether the option key consumes next, the following command-line argument. Unknown options are
// assumed to take a value. The value of a boolean option is optional, so a file name or a misspelled word is not
// consumed: it would silently mean yes.
func (pp *preprocessor) takesValue(key, next string) bool {
	kind := pp.option(key).Kind
	switch {
	case strings.HasPrefix(next, "--"):
		return false
	case kind == Bool:
		return pp.vocabulary.IsBool(next)
	case kind == BoolOrText:
		return pp.vocabulary.IsBool(next) || !isFileName(next)
	}
	return kind != Bare
}

// strayArgumentError returns the error for an argument that is not an option, a value or a file name. after is the
// option that precedes it, or "".
func (pp *preprocessor) strayArgumentError(word, after string) error {
	advice := "use --name value or --name=value"
	if o := pp.option(after); o.isDefined() && !strings.HasPrefix(word, "-") {
		switch o.Kind {
		case Bool:
			advice = fmt.Sprintf("the value of --%s is yes or no", after)
		case Bare:
			advice = fmt.Sprintf("--%s takes no value", after)
		default:
			advice = fmt.Sprintf("if it is part of the value of --%s, put the whole value in quotes", after)
		}
	}
	return fmt.Errorf("%s is not an option; %s", errtext.QuoteName(word), advice)
}

// NamesFile reports whether command-line arguments name a configuration file, either directly or with an option
// such as --ini FILE.
func NamesFile(args []string) bool {
	for _, word := range args {
		name, dashes := strings.CutPrefix(word, "--")
		name, _, _ = strings.Cut(name, "=")
		if (dashes && IsInclude(name)) || (!dashes && isFileName(word)) {
			return true
		}
	}
	return false
}

// SplitArgs splits command-line arguments into the Path and the Args of an [Input]. The path is the first argument,
// unless that is an option. It is then empty, except for a file that Evaluate would not recognize among the options:
//
//   - a file without a known extension that follows a boolean option, and
//   - the only file, if it follows an Unknown or Foreign option.
func SplitArgs(args []string, v Vocabulary) (path string, rest []string) {
	if len(args) > 0 && !strings.HasPrefix(args[0], "--") {
		return args[0], args[1:]
	}

	pp := newPreprocessor(v, nil)
	first, hasFile := pp.firstFile(args)
	for i := 1; i < len(args) && (!hasFile || i+1 < first.Line); i++ {
		key, isFlag := strings.CutPrefix(args[i-1], "--")
		word := args[i]
		if !isFlag || strings.HasPrefix(word, "-") {
			continue
		}

		key, value, hasValue := strings.Cut(key, "=")
		flag := i - 1
		if v.IsBool(word) && !hasValue {
			if i+1 == len(args) || strings.HasPrefix(args[i+1], "-") || (hasFile && i+2 == first.Line) {
				continue
			}
			i++
			value = word
			hasValue = true
			word = args[i]
		}

		o := pp.option(key)
		file, _ := splitSection(word)
		var isMain bool
		switch {
		case !o.isDefined():
			isMain = !hasFile && isFileName(word)
		case o.Kind != Bool && o.Kind != BoolOrText:
		case o.Kind == BoolOrText && !hasValue:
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

// NameOf returns the name of a configuration for messages: the first file in the command-line arguments, or
// CommandLine if there is none.
func NameOf(args []string, v Vocabulary) string {
	if path, _ := SplitArgs(args, v); path != "" {
		return path
	}
	first, _ := newPreprocessor(v, nil).firstFile(args)
	return cmp.Or(first.file, first.Value, CommandLine)
}

// firstFile returns the first argument that names a configuration file, directly or with an option such as --ini FILE.
func (pp *preprocessor) firstFile(args []string) (commandLineArg, bool) {
	for _, a := range pp.parseArgs(args) {
		if a.file != "" || IsInclude(a.Key) {
			return a, true
		}
	}
	return commandLineArg{}, false
}
