package daemons

import (
	"strings"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
)

// inheritableEnv returns the part of the node's environment that is passed to child programs. It removes systemd's
// variables for the node, cohort's secrets, and the variables that the guardian sets for each program.
func inheritableEnv(env []string) []string {
	out := make([]string, 0, len(env))
	for _, v := range env {
		name, _, _ := strings.Cut(v, "=")
		switch name {
		case protocol.EnvEpoch, protocol.EnvLegion, protocol.EnvNode, proc.EnvTag,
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

func isSecretName(name string) bool {
	for _, word := range []string{"SECRET", "TOKEN", "PASSWORD", "KEY"} {
		if strings.Contains(name, word) {
			return true
		}
	}
	return false
}

// ShellQuote quotes word, if necessary, so that a POSIX shell reads it as a single literal argument.
func ShellQuote(word string) string {
	isSafe := func(r rune) bool {
		return (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z') || (r >= '0' && r <= '9') || strings.ContainsRune("/._-+=:,@", r)
	}
	if word != "" && strings.TrimLeftFunc(word, isSafe) == "" {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
