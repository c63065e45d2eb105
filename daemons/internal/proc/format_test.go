package proc

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestAdoptedFileMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "adopted", testenv.JSONSample[adoptedFile]())
}
