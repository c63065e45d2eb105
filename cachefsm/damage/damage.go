// Package damage defines the error for a damaged file in the data directory, so that every component reports it with
// the same remedy.
package damage

import (
	"fmt"
	"strings"
)

// Error reports that a file in the data directory does not contain what was written to it.
type Error struct {
	Path  string
	Cause error
}

// Errorf returns an *Error for path with a formatted cause.
func Errorf(path, format string, args ...any) error {
	return &Error{Path: path, Cause: fmt.Errorf(format, args...)}
}

// Error returns one line with the file, the cause and the remedy.
func (e *Error) Error() string {
	cause := strings.Join(strings.Fields(e.Cause.Error()), " ") // it may quote damaged bytes
	return fmt.Sprintf("%s is damaged (%.200s): move the whole data directory away and start the node, which then copies the state "+
		"from the other nodes; if no other node has the state, use `cohort restore` with a backup", e.Path, cause)
}

func (e *Error) Unwrap() error { return e.Cause }
