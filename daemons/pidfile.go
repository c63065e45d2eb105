package daemons

import "strings"

// WrapWithPidfile changes the command of d so that its shell writes its PID to file. It disables the PID namespace, so
// that the PID is valid on the host.
func WrapWithPidfile(d *Daemon, file string) {
	d.Command = pidfileWrapper + ShellQuote(file) + "; exec /bin/sh -c " + ShellQuote(d.Command)
	d.Isolate = IsolateOff
}

const pidfileWrapper = "echo $$ >"

// WritesOwnPidfile reports whether WrapWithPidfile was applied to d. A command that the operator wrote can begin in the
// same way, but does not end with a second shell.
func WritesOwnPidfile(d Daemon) bool {
	return strings.HasPrefix(d.Command, pidfileWrapper) && strings.Contains(d.Command, "; exec /bin/sh -c ")
}

// QuotedCommand returns the configured command of d as one shell word, whether or not WrapWithPidfile was applied.
func QuotedCommand(d Daemon) string {
	if !WritesOwnPidfile(d) {
		return ShellQuote(d.Command)
	}
	_, quoted, _ := strings.Cut(d.Command, "; exec /bin/sh -c ")
	return quoted
}
