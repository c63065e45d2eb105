package wsgi

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestLoaderSettingsMatchGolden(t *testing.T) {
	testenv.GoldenJSON(t, "loader-settings", testenv.JSONSample[loaderSettings]())
}
