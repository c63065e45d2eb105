package router

import (
	"fmt"
	"maps"
	"slices"

	"github.com/cohortd/cohort/internal/suggest"
)

// didYouMean returns a "; did you mean ...?" suffix for an error about an unknown name, or "" if no known name is
// similar.
func didYouMean[V any](name string, known map[string]V) string {
	if advice, found := suggest.NginxDirective(name); found {
		return "; " + advice
	}

	maxDistance := 2
	if len(name) < 6 {
		maxDistance = 1
	}
	near, found := suggest.Nearest(name, slices.Sorted(maps.Keys(known)), maxDistance)
	if !found {
		return ""
	}
	return fmt.Sprintf("; did you mean %s?", near)
}
