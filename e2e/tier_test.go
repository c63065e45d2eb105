//go:build integration

package e2e

import (
	"strings"
	"testing"
)

// isLong reports whether the test runs in the long tier. "make e2e" runs only the tests that differ there, so isLong
// also checks that the Makefile names the caller.
func isLong(t *testing.T) bool {
	t.Helper()
	makefile := readPage(t, "Makefile")
	name, _, _ := strings.Cut(t.Name(), "/")
	if !strings.Contains(makefile, name) {
		t.Errorf("add %s to LONG_TESTS in the Makefile", name)
	}
	return longTier
}
