// Package errtext formats names, paths and file errors for the messages about a configuration.
package errtext

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// QuoteName returns s in quotes if it looks like a name or a flag. Other text may be a secret, and is not shown.
func QuoteName(s string) string {
	if syntax.IsName(strings.TrimLeft(s, "-")) {
		return `"` + s + `"`
	}
	return "(not shown)"
}

// Truncate shortens a path that is longer than 256 bytes.
func Truncate(path string) string {
	if len(path) > 256 {
		return path[:256] + "..."
	}
	return path
}

// ReadError wraps a file error and removes its path, because the caller's message already names the file.
func ReadError(err error) error {
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return fmt.Errorf("cannot be read: %w", pathErr.Err)
	}
	return fmt.Errorf("cannot be read: %w", err)
}
