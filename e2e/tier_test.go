//go:build integration

package e2e

import (
	"os"
	"strings"
	"testing"
)

// isLong reports whether the test runs in the long tier. "make e2e" runs only the tests that differ there, so isLong
// also checks that the Makefile names the caller.
func isLong(t *testing.T) bool {
	t.Helper()
	makefile, err := os.ReadFile("../Makefile")
	if err != nil {
		t.Fatal(err)
	}

	name, _, _ := strings.Cut(t.Name(), "/")
	if !strings.Contains(string(makefile), name) {
		t.Errorf("add %s to LONG_TESTS in the Makefile", name)
	}
	return longTier
}
