//go:build integration

package conformance

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// The control: what the cases say of uWSGI is so.
func TestUWSGI(t *testing.T) {
	uwsgi := testenv.Program(t, "uwsgi")
	each(t, func(t *testing.T, s *script) {
		for _, w := range s.play(t, uwsgi, "--ini", "{ini}") {
			t.Error(w)
		}
	})
}
