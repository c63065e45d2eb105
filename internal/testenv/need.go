// Package testenv is what tests do that want something of the machine: a program, root, a terminal. Where it is missing they
// are left out, with the reason, but never in CI, where nothing may be left out unseen.
package testenv

import (
	"os"
	"os/exec"
	"testing"
)

// Program is the path of the first of these that is installed, in the path or in /usr/sbin, where Debian keeps servers.
func Program(t testing.TB, names ...string) string {
	t.Helper()
	for _, name := range names {
		for _, where := range []string{name, "/usr/sbin/" + name} {
			if path, err := exec.LookPath(where); err == nil {
				return path
			}
		}
	}
	Missing(t, "not installed: "+names[0]+"; make tools installs it")
	return ""
}

// Missing ends a test that cannot be done here.
func Missing(t testing.TB, why string) {
	t.Helper()
	if os.Getenv("CI") != "" {
		t.Fatal(why)
	}
	t.Skip(why)
}
