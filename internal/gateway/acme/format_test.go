package acme

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestFailureRecordMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "failure", testenv.JSONSample[failure]())
}
