package harness

import (
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/docpage"
)

// IsLong reports whether the test runs in the long tier. "make e2e" runs only the tests that differ there, so IsLong
// also checks that the Makefile names the caller.
func IsLong(t *testing.T) bool {
	t.Helper()
	makefile := docpage.Read(t, "Makefile")
	name, _, _ := strings.Cut(t.Name(), "/")
	if !strings.Contains(makefile, name) {
		t.Errorf("add %s to LONG_TESTS in the Makefile", name)
	}
	return longTier
}
