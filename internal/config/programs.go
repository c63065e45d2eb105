package config

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/cohortd/cohort/daemons"
)

// leadingProgram matches a command whose program is known without running a shell.
var leadingProgram = regexp.MustCompile(`^(?:exec +)?([\w./][\w./+-]*)(?:[ \t]|'?$)`)

// shellWords are the keywords and builtins with which a command may start.
var shellWords = strings.Fields(". case cd command eval exec exit export for if read set trap ulimit umask unset until wait while")

// MissingPrograms returns a notice for each daemon and cron job whose program is not an executable file. That is not an
// error, because a hook may install or mount it. environ is the node's environment. Call it in the node's directory.
func (c *Config) MissingPrograms(environ []string) (notices []string) {
	check := func(where, what, command string, attr daemons.ProcAttr) {
		m := leadingProgram.FindStringSubmatch(unwrapCommand(command))
		if m == nil || slices.Contains(shellWords, m[1]) || m[1] == unresolvedServer {
			return
		}

		dirs := []string{""}
		problem := "does not exist or is not executable"
		if !strings.Contains(m[1], "/") {
			dirs = filepath.SplitList(searchPath(slices.Concat(environ, c.Process.Env, attr.Env)))
			problem = "is not on PATH"
		}

		if !slices.ContainsFunc(dirs, func(dir string) bool { return isProgram(attr.Dir, filepath.Join(dir, m[1])) }) {
			notices = append(notices, fmt.Sprintf("%s: %s will not start: %s %s", where, what, m[1], problem))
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
