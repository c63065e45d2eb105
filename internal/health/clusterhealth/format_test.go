package clusterhealth

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestPeerRPCsMatchGolden(t *testing.T) {
	testenv.GoldenRPC(t, reportMethod.Name, reportMethod.Call)
}
