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
	test    func(r *preprocessor, value string) (holds bool, item *string, err error)
}

var conditions = []condition{
	{name: "env", help: "NAME[=VALUE]: there is an environment variable NAME", test: func(r *preprocessor, value string) (bool, *string, error) {
		return given(value, r.env)
	}},
	{name: "opt", help: "NAME[=VALUE]: an option or placeholder NAME stands above, or on the command line", test: func(r *preprocessor, value string) (bool, *string, error) {
		return given(value, r.soFar)
	}},
	{name: "exists", help: "PATH: there is such a file or directory", test: onPath(func(p string) bool { return exists(p) })},
	{name: "file", help: "PATH: there is such a file", test: onPath(isFile)},
	{name: "dir", aliases: []string{"directory"}, help: "PATH: there is such a directory", test: onPath(isDir)},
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
	{name: "reload", help: "the options are read again by a running node; at its start they are not", test: func(r *preprocessor, _ string) (bool, *string, error) {
		return r.again, nil, nil
	}},
}

// given asks for NAME, or for NAME=VALUE. What NAME is becomes %(_), whatever it is.
func given(value string, lookup func(string) (string, bool)) (bool, *string, error) {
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

func onPath(test func(string) bool) func(*preprocessor, string) (bool, *string, error) {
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

// soFar is the first value of an option as it is written, on the command line or above.
func (r *preprocessor) soFar(name string) (string, bool) {
	r.used[name] = true
	if value, found := r.ahead[name]; found {
		return value, true
	}
	value, found := r.raw[name]
	return value, found
}

// when begins the block of an if.
func (r *preprocessor) when(c condition, not bool) func(*source, entry) {
	return func(s *source, e entry) {
		holds, item, err := c.test(r, e.value)
		if err != nil {
			r.fail(e.place, fmt.Errorf("%s: %w", e.key, err))
		}
		s.block = &block{opener: e, holds: err == nil && holds != not, item: item}
	}
}

// argument takes the help apart, as option.splitHelp does.
func (c condition) argument() (argument, what string) {
	before, after, found := strings.Cut(c.help, ": ")
	if !found {
		return "", c.help
	}
	return before + ": ", after
}
