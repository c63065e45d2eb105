package configdiff

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestPeerRPCsMatchGolden(t *testing.T) {
	testenv.GoldenRPC(t, summaryMethod.Name, summaryMethod.Call)
}
