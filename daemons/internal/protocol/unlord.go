package protocol

import (
	"fmt"
	"slices"
)

// HookResults holds the latest result of each unlord hook: "" if it has not run to its end, ExitSuccess, or how it
// failed.
type HookResults []string

// Succeeded reports whether every hook has succeeded.
func (r HookResults) Succeeded() bool {
	return !slices.ContainsFunc(r, func(result string) bool { return result != ExitSuccess })
}

// Failure describes the first failed hook. It returns "" if none has failed, or if some have yet to run. It omits the
// command, which may contain a password.
func (r HookResults) Failure() string {
	i := slices.IndexFunc(r, func(result string) bool { return result != ExitSuccess })
	if i < 0 || slices.Contains(r, "") {
		return ""
	}
	return fmt.Sprintf("unlord hook %d failed: %s", i+1, r[i])
}

// FailurePath returns the path of the file in which a guardian keeps HookResults.Failure, beside its state file. The
// node's next run then reports the failure instead of running the hooks again.
func FailurePath(stateFile string) string { return stateFile + ".failed" }
