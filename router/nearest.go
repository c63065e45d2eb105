package router

import (
	"fmt"
	"maps"
	"slices"

	"github.com/cohortd/cohort/internal/suggest"
)

// maybe is what to add to "there is no such name": the name that was probably meant, if one is near.
func maybe[V any](name string, known map[string]V) string {
	most := 2
	if len(name) < 6 {
		most = 1
	}
	near, found := suggest.Nearest(name, slices.Sorted(maps.Keys(known)), most)
	if !found {
		return ""
	}
	return fmt.Sprintf("; did you mean %s?", near)
}
