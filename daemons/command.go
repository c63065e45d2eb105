package daemons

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

// Variables that programs find in their environment. The mark tells Sweep whose child a process is.
const (
	EnvEpoch  = "COHORT_EPOCH"
	EnvLegion = "COHORT_LEGION"
	EnvNode   = "COHORT_NODE"
	EnvTag    = "COHORT_GUARDIAN"
)

// inheritableEnv is what programs get of the node's environment: not what systemd told the node alone, no secret of ours, and
// nothing that is set anew for each program.
func inheritableEnv(env []string) []string {
	out := make([]string, 0, len(env))
	for _, v := range env {
		name, _, _ := strings.Cut(v, "=")
		switch name {
		case EnvEpoch, EnvLegion, EnvNode, EnvTag,
			"NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC", "LISTEN_PID", "LISTEN_FDS", "LISTEN_FDNAMES":
			continue
		}
		if strings.HasPrefix(name, "COHORT_") && isSecretName(name) {
			continue
		}
		out = append(out, v)
	}
	return out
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

func isSecretName(name string) bool {
	for _, word := range []string{"SECRET", "TOKEN", "PASSWORD", "KEY"} {
		if strings.Contains(name, word) {
			return true
		}
	}
	return false
}

func LookupEnv(env []string, name string) string {
	for _, v := range env {
		if rest, ok := strings.CutPrefix(v, name+"="); ok {
			return rest
		}
	}
	return ""
}

// Quote is a word as a shell reads it.
func Quote(word string) string {
	isSafe := func(r rune) bool {
		return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune("/._-+=:,@", r)
	}
	if word != "" && strings.TrimLeftFunc(word, isSafe) == "" {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
