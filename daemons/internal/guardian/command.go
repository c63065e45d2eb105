package guardian

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// A command line that contains one of shellMetachars needs a shell. One that contains one of commandSeparators may
// consist of several commands, so it must not be prefixed with exec.
const (
	shellMetachars    = "|&;<>()$`\\\"'*?[]#~{}\n\r"
	commandSeparators = "|&;()`\n\r"
)

// commandArgv returns the executable and arguments for a command line. A line without shell syntax is executed
// directly. A simple command that needs the shell is prefixed with exec, so that the program itself receives signals
// and determines the exit code.
func commandArgv(line string, find func(name string) string) (path string, args []string) {
	words := strings.FieldsFunc(line, func(c rune) bool { return c == ' ' || c == '\t' }) // the shell splits only on these
	program := ""
	if len(words) > 0 {
		program = find(words[0]) // empty for a builtin, an assignment, or a typo that the shell will report
	}

	if program == "" {
		return "/bin/sh", []string{"sh", "-c", line}
	}
	if !strings.ContainsAny(line, shellMetachars) {
		return program, words
	}
	if !strings.ContainsAny(strings.ReplaceAll(line, ">&", ">"), commandSeparators) {
		line = "exec " + line
	}
	return "/bin/sh", []string{"sh", "-c", line}
}

// lookPath searches path for an executable file and returns "" if there is none. Unlike the shell, it does not treat an
// empty entry as the working directory.
func lookPath(name, path string) string {
	isExecutable := func(file string) bool {
		info, err := os.Stat(file)
		return err == nil && info.Mode().IsRegular() && info.Mode()&0o111 != 0
	}

	if strings.Contains(name, "/") {
		if isExecutable(name) {
			return name
		}
		return ""
	}

	for _, dir := range filepath.SplitList(path) {
		if file := filepath.Join(dir, name); dir != "" && isExecutable(file) {
			return file
		}
	}
	return ""
}

// mergeEnv returns env with the NAME=value entries of overrides. A NAME without a value removes the variable.
func mergeEnv(env, overrides []string) []string {
	out := slices.Clone(env)
	for _, override := range overrides {
		name, _, _ := strings.Cut(override, "=")
		out = slices.DeleteFunc(out, func(v string) bool { return strings.HasPrefix(v, name+"=") })
	}
	for _, override := range overrides {
		if strings.Contains(override, "=") {
			out = append(out, override)
		}
	}
	return out
}
