package moves

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestFormatsMatchGolden(t *testing.T) {
	testenv.GoldenRPC(t, reportMethod.Name, reportMethod.Call)
	testenv.GoldenJSON(t, "state-legion-moves", []string{"web"})
	testenv.GoldenText(t, "digest", digest("key", "daemon app"))
}
