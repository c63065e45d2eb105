//go:build integration

package conformance

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// TestUWSGI is the control: it checks that the real uWSGI behaves as the cases expect.
func TestUWSGI(t *testing.T) {
	uwsgi := testenv.RequireProgram(t, "uwsgi")
	forEachCase(t, func(t *testing.T, s *testCase) {
		for _, w := range s.run(t, uwsgi, "--ini", "{ini}") {
			t.Error(w)
		}
	})
}
