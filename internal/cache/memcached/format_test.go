package memcached

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestHandoffStateMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "state", testenv.JSONSample[[]Conn]())
}
