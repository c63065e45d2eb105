package config

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
)

// condition is what an if can ask. It answers whether that holds, and what %(_) is in the lines behind it.
type condition struct {
	name    string
	aliases []string // also as if-ALIAS and so on
	help    string
	test    func(pp *preprocessor, value string) (matched bool, item *string, err error)
}

var conditions = []condition{
	{name: "env", help: "NAME[=VALUE]: there is an environment variable NAME", test: func(pp *preprocessor, value string) (bool, *string, error) {
		return testDefined(value, pp.env)
	}},
	{name: "opt", help: "NAME[=VALUE]: an option or placeholder NAME stands above, or on the command line", test: func(pp *preprocessor, value string) (bool, *string, error) {
		return testDefined(value, pp.lookupRaw)
	}},
	{name: "exists", help: "PATH: there is such a file or directory", test: pathTest(func(p string) bool { return exists(p) })},
	{name: "file", help: "PATH: there is such a file", test: pathTest(isFile)},
	{name: "dir", aliases: []string{"directory"}, help: "PATH: there is such a directory", test: pathTest(isDir)},
	{name: "plugin", help: "NAME: the work of uWSGI's plugin NAME is built in", test: func(_ *preprocessor, value string) (bool, *string, error) {
		return slices.Contains(strings.Fields(pluginNames), value), &value, nil
	}},
	{name: "hostname", help: "NAME: the host is called NAME", test: func(_ *preprocessor, value string) (bool, *string, error) {
		host, err := os.Hostname()
		return host == value, &value, err
	}},
	{name: "hostname-match", help: "REGEX: the host's name matches", test: func(_ *preprocessor, value string) (bool, *string, error) {
		re, err := regexp.Compile(value)
		if err != nil {
			return false, nil, errors.New("this is no regular expression")
		}
		host, err := os.Hostname()
		return re.MatchString(host), &value, err
	}},
	{name: "reload", help: "the options are read again by a running node; at its start they are not", test: func(pp *preprocessor, _ string) (bool, *string, error) {
		return pp.reloading, nil, nil
	}},
}

// testDefined asks for NAME, or for NAME=VALUE. What NAME is becomes %(_), whatever it is.
func testDefined(value string, lookup func(string) (string, bool)) (bool, *string, error) {
	name, want, equal := strings.Cut(value, "=")
	if name == "" {
		return false, nil, errors.New("wants NAME or NAME=VALUE")
	}
	got, found := lookup(name)
	if !found {
		return false, nil, nil
	}
	return !equal || got == want, &got, nil
}

func pathTest(test func(string) bool) func(*preprocessor, string) (bool, *string, error) {
	return func(_ *preprocessor, value string) (bool, *string, error) {
		if value == "" {
			return false, nil, errors.New("wants PATH")
		}
		return test(value), &value, nil
	}
}

func isFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}

func isDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// lookupRaw is the first value of an option as it is written, on the command line or above.
func (pp *preprocessor) lookupRaw(name string) (string, bool) {
	pp.used[name] = true
	if value, found := pp.commandLineValues[name]; found {
		return value, true
	}
	value, found := pp.rawValues[name]
	return value, found
}

// conditionDirective begins the block of an if.
func (pp *preprocessor) conditionDirective(c condition, not bool) func(*sourceFile, entry) {
	return func(s *sourceFile, e entry) {
		matched, item, err := c.test(pp, e.value)
		if err != nil {
			pp.fail(e.position, fmt.Errorf("%s: %w", e.key, err))
		}
		s.block = &controlBlock{opener: e, active: err == nil && matched != not, item: item}
	}
}

// splitHelp takes the help apart, as option.splitHelp does.
func (c condition) splitHelp() (argument, what string) {
	before, after, found := strings.Cut(c.help, ": ")
	if !found {
		return "", c.help
	}
	return before + ": ", after
}
