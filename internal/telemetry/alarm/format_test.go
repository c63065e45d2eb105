package alarm

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestPeerRPCsMatchGolden(t *testing.T) {
	testenv.GoldenRPC(t, queryMethod.Name, queryMethod.Call)
}
