package readiness

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestNoticeMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "notice", testenv.JSONSample[notice]())
}
