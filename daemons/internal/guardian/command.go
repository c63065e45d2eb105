package guardian

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// shellMetachars need a shell; exec must not be put before a line with one of commandSeparators, which may be more than one command.
const (
	shellMetachars    = "|&;<>()$`\\\"'*?[]#~{}\n\r"
	commandSeparators = "|&;()`\n\r"
)

// commandArgv is what to execute for a command line. A line with nothing for a shell in it is executed directly, and a simple
// command that does need the shell replaces it, so that signals and exit codes are the program's own.
func commandArgv(line string, find func(name string) string) (path string, args []string) {
	words := strings.FieldsFunc(line, func(c rune) bool { return c == ' ' || c == '\t' }) // to a shell other blanks are letters
	program := ""
	if len(words) > 0 {
		program = find(words[0]) // nothing: a shell's own word, an assignment, or a mistake that the shell will name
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

// lookPath looks for an executable file on a PATH. Unlike the shell it takes no empty entry for the working directory.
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

// mergeEnv is env with the variables of more in the place of its own.
func mergeEnv(env, overrides []string) []string {
	out := make([]string, 0, len(env)+len(overrides)+1)
	for _, v := range env {
		name, _, _ := strings.Cut(v, "=")
		if !slices.ContainsFunc(overrides, func(m string) bool { return strings.HasPrefix(m, name+"=") }) {
			out = append(out, v)
		}
	}
	return append(out, overrides...)
}
