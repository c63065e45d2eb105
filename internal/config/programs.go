package config

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/sys/capability"
)

// leadingProgram matches a command whose program is known without running a shell.
var leadingProgram = regexp.MustCompile(`^(?:exec +)?([\w./][\w./+-]*)(?:[ \t]|$)`)

// shellWords are the keywords and builtins with which a command may start.
var shellWords = strings.Fields(". case cd command eval exec exit export for if read set trap ulimit umask unset until wait while")

var (
	// quotedCommand matches a command that is one quoted string, which is its group.
	quotedCommand = regexp.MustCompile(`^(?:exec +)?('[^']+'|"(?:[^"\\]|\\.)+")\s*$`)

	// arrayCommand matches a list of strings, as in a Dockerfile. It does not match the test command [ "$x" ].
	arrayCommand = regexp.MustCompile(`^\[(?:["']|\s+(?:"[^"]*"|'[^']*')\s*,)`)
)

// MissingPrograms returns a notice for each daemon and cron job whose program is not an executable file, or whose
// command is malformed. That is not an error, because a hook may install or mount the program. environ is the node's
// environment. Call it in the node's directory.
func (c *Config) MissingPrograms(environ []string) (notices []string) {
	check := func(where, what, command string, attr daemons.ProcAttr) {
		path := filepath.SplitList(searchPath(slices.Concat(environ, c.Process.Env, attr.Env)))
		isInstalled := func(program string) bool {
			if strings.Contains(program, "/") {
				return isProgram(attr.Dir, program)
			}
			return slices.ContainsFunc(path, func(dir string) bool { return isProgram(attr.Dir, filepath.Join(dir, program)) })
		}

		if problem := startProblem(unwrapCommand(command), isInstalled); problem != "" {
			notices = append(notices, fmt.Sprintf("%s: %s will not start: %s", where, what, problem))
		}
	}

	for _, d := range c.Daemons {
		check(d.Where, "daemon "+d.Name, d.Command, d.ProcAttr)
	}

	for _, j := range c.Crons {
		check(j.Where, "cron job "+j.Name, j.Command, daemons.ProcAttr{})
	}
	return notices
}

// startProblem returns why command cannot start, or "" if no reason is known. The result contains no argument of the
// command, because that may be a secret.
func startProblem(command string, isInstalled func(program string) bool) string {
	if arrayCommand.MatchString(command) {
		return "its command is an array; write the program and its arguments separated by spaces"
	}

	if strings.ContainsAny(command, "'\"`") && hasShellSyntaxError(command) {
		return "its command has an unbalanced quote or another syntax error for /bin/sh"
	}

	if m := quotedCommand.FindStringSubmatch(command); m != nil {
		command = m[1][1 : len(m[1])-1]
		if hasArguments(command, isInstalled) {
			return "its command is quoted as a whole, so the shell takes it as the name of one program; remove the outer quotes"
		}
		if strings.ContainsAny(command, " \t") {
			return ""
		}
	}

	m := leadingProgram.FindStringSubmatch(command)
	switch {
	case m == nil, slices.Contains(shellWords, m[1]), m[1] == unresolvedServer, isInstalled(m[1]):
		return ""
	case strings.Contains(m[1], "/"):
		return m[1] + " does not exist or is not executable"
	}
	return m[1] + " is not on PATH"
}

// hasArguments reports whether the text of a quoted string is a program with arguments, rather than a path with spaces.
func hasArguments(text string, isInstalled func(program string) bool) bool {
	program, arguments := cutWord(text)
	switch {
	case arguments == "", isInstalled(text), strings.ContainsAny(program, "(`"): // a substitution may contain the space
		return false
	case strings.ContainsAny(text, "$`"): // only the shell knows the path
		return isInstalled(program) || strings.HasPrefix(arguments, "-")
	}
	return true
}

// hasShellSyntaxError reports whether /bin/sh rejects command, without executing it. The shell reads the command from
// standard input, because older versions of dash ignore -n for the argument of -c.
func hasShellSyntaxError(command string) bool {
	shell := exec.Command("/bin/sh", "-n")
	shell.Stdin = strings.NewReader(command)
	if err := capability.Start(shell); err != nil {
		return false
	}

	err := shell.Wait()
	return err != nil && shell.ProcessState.ExitCode() > 0
}

// searchPath returns the last value of PATH in environ.
func searchPath(environ []string) (path string) {
	for _, v := range environ {
		if name, value, _ := strings.Cut(v, "="); name == "PATH" {
			path = value
		}
	}
	return path
}

// isProgram reports whether file, which may be relative to dir, is an executable file.
func isProgram(dir, file string) bool {
	if !filepath.IsAbs(file) {
		file = filepath.Join(dir, file)
	}
	info, err := os.Stat(file)
	return err == nil && !info.IsDir() && info.Mode()&0o111 != 0
}
