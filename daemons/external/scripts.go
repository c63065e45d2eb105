package external

import (
	"path"
	"regexp"
	"slices"
	"strings"
)

var (
	// interpreter matches the programs whose first operand is a script.
	interpreter = regexp.MustCompile(`^(?:\.|source|(?:a|ba|da|k|z)?sh|(?:python|perl|ruby|php|node|lua)[\d.]*)$`)

	// identityChangers run a command as another user, or in another root directory.
	identityChangers = []string{"su", "sudo", "runuser", "doas", "gosu", "chroot"}

	// codeOptions are the options with which an interpreter takes no script.
	codeOptions = []string{"-c", "-e", "-m", "-r"}
)

// Runs reports whether a shell command runs one of the named programs.
func Runs(command string, programs ...string) bool {
	return find(command, func(program string, _ []string) bool { return slices.Contains(programs, program) }) != ""
}

// Scripts returns the files that a shell command certainly executes as its own user: its programs, and the scripts that it
// passes to an interpreter. A result without a slash is a name on PATH. Other relative paths start in the directory of the
// command, and allow for its cd commands.
func Scripts(command string) []string { return scriptsIn(".", command) }

// scriptsIn implements Scripts for a command that starts in dir, which is "" if only a shell can determine it.
func scriptsIn(dir, command string) (files []string) {
	for _, argv := range splitCommands(command) {
		if len(argv) == 2 && argv[0] == "cd" {
			dir = resolve(dir, argv[1])
			continue
		}

		argv = skipWrappers(argv)
		if len(argv) == 0 {
			continue
		}

		program := argv[0]
		if strings.Contains(program, "/") {
			program = resolve(dir, program)
		}
		files = append(files, program)

		args := argv[1:]
		name := path.Base(argv[0])
		option := slices.IndexFunc(args, isCommandOption)
		operand := slices.IndexFunc(args, func(arg string) bool { return !strings.HasPrefix(arg, "-") })
		switch {
		case operand < 0, !interpreter.MatchString(name):
		case slices.Contains(shells, name) && option >= 0 && option < operand:
			files = append(files, scriptsIn(dir, args[operand])...)
		case slices.Contains(shells, name), !slices.ContainsFunc(args[:operand], isCodeOption):
			files = append(files, resolve(dir, args[operand]))
		}
	}
	return slices.DeleteFunc(files, func(file string) bool { return file == "" })
}

func isCodeOption(arg string) bool { return slices.Contains(codeOptions, arg) }

// skipWrappers removes the assignments and wrappers that precede the program of a simple command. It returns nil if a wrapper
// changes the user or the root directory.
func skipWrappers(argv []string) []string {
	for i := 0; i < len(argv); i++ {
		word := argv[i]
		name := path.Base(word)
		isNumber := strings.IndexAny(word, "0123456789") == 0
		switch {
		case slices.Contains(identityChangers, name):
			return nil
		case name == "flock": // its first operand is the lock file
			i += 1 + slices.IndexFunc(argv[i+1:], func(arg string) bool { return strings.Contains(arg, "/") })
		case isNumber, name == "timeout", slices.Contains(wrappers, name), strings.ContainsAny(word, "=<>"), strings.HasPrefix(word, "-"):
		default:
			return argv[i:]
		}
	}
	return nil
}

// resolve returns the path of file from dir, with a slash in it. It returns "" if the path depends on an expansion.
func resolve(dir, file string) string {
	switch {
	case strings.ContainsAny(file, "$~*?["):
		return ""
	case path.IsAbs(file):
		return file
	case dir == "":
		return ""
	}
	return dir + "/" + strings.TrimPrefix(file, "./")
}
