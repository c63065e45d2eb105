package ratelimit

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestSavedReportsMatchGolden(t *testing.T) {
	testenv.GoldenJSON(t, "saved-reports", testenv.JSONSample[savedReports]())
}
