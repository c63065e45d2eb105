package config

import (
	"os"
	"slices"
	"strings"
)

// variablePrefix starts the names of the environment variables that set options.
const variablePrefix = "UWSGI_"

// internalVariables are the variables, without the prefix, with which uWSGI passes state to its child processes.
var internalVariables = []string{
	"BROODLORD_NUM", "EMPEROR_FD", "EMPEROR_FD_CONFIG", "EMPEROR_PROXY", "JAIL_PID", "ORIGINAL_PROC_NAME", "RELOADS", "VASSALS_DIR",
}

// startEnvironment is the environment with which the process started. The env and unenv options change the current one
// for daemons, and that must not change the options at a reload.
var startEnvironment = os.Environ()

// keyOfVariable returns the configuration key that an environment variable sets: http-socket for UWSGI_HTTP_SOCKET.
func keyOfVariable(name string) (key string, ok bool) {
	name, ok = strings.CutPrefix(name, variablePrefix)
	if !ok || name == "" || slices.Contains(internalVariables, name) {
		return "", false
	}
	return strings.ReplaceAll(strings.ToLower(name), "_", "-"), true
}

// processEnvironment preprocesses the UWSGI_* variables of environ, sorted by name. As in uWSGI, they precede all files,
// so a file overrides them. The position of such an entry is $NAME.
func (pp *preprocessor) processEnvironment(environ []string) {
	s := &sourceFile{file: commandLine} // like the command line, the environment has no path and no sections
	for _, variable := range slices.Sorted(slices.Values(environ)) {
		name, value, _ := strings.Cut(variable, "=")
		key, ok := keyOfVariable(name)
		if !ok {
			continue
		}

		// uWSGI has no option named app, so UWSGI_APP in an existing deployment is not meant as one.
		placeholder := slices.Contains(commonPlaceholders, key)
		pp.processEntry(s, entry{
			position:    position{file: "$" + name},
			key:         key,
			value:       value,
			placeholder: placeholder,
			origins:     []origin{{variable: name, text: value}},
		})
	}
	pp.checkBlockClosed(s)
}

func (e entry) fromEnvironment() bool { return strings.HasPrefix(e.file, "$"+variablePrefix) }
