// Package testenv provides test helpers that depend on the machine: external programs, free ports, built binaries and
// golden files. A test whose requirement is missing is skipped with the reason. If the CI environment variable is set
// it fails instead, so that CI never skips a test silently.
package testenv

import (
	"os"
	"os/exec"
	"testing"
)

// RequireProgram returns the path of the first of names that is found in PATH or in /usr/sbin, where Debian installs
// servers. If there is none, it calls [SkipOrFail].
func RequireProgram(t testing.TB, names ...string) string {
	t.Helper()
	for _, name := range names {
		for _, where := range []string{name, "/usr/sbin/" + name} {
			if path, err := exec.LookPath(where); err == nil {
				return path
			}
		}
	}
	SkipOrFail(t, "not installed: "+names[0]+"; make tools installs it")
	return ""
}

// SkipOrFail stops a test whose requirement is missing. It skips the test, or fails it if the CI environment variable
// is set.
func SkipOrFail(t testing.TB, reason string) {
	t.Helper()
	if os.Getenv("CI") != "" {
		t.Fatal(reason)
	}
	t.Skip(reason)
}

// CanChown reports whether this process may give a file to another user. Being root is not enough, because a container
// may have dropped CAP_CHOWN, or may map only one user.
func CanChown(t testing.TB) bool {
	t.Helper()
	const otherID = 4711
	return os.Chown(t.TempDir(), otherID, otherID) == nil
}
