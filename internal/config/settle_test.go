package config

import (
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/limiter"
)

func TestLimitSummaryNamesHandlersWithoutTrailers(t *testing.T) {
	for text, want := range map[string]bool{"name=a,rate=9/m": false, "name=a,rate=9/m,settle=x-used": true} {
		d, err := limiter.ParseDefinition(text)
		if err != nil {
			t.Fatal(err)
		}

		c := Config{Limits: []limiter.Definition{d}}
		if got := strings.Join(c.limitSummary(), "\n"); strings.Contains(got, "cannot carry trailers") != want {
			t.Errorf("%s: got %q", text, got)
		}
	}
}
