package daemonsvc

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestPeerRPCsMatchGolden(t *testing.T) {
	testenv.GoldenRPC(t, listMethod.Name, listMethod.Call)
	testenv.GoldenRPC(t, restartMethod.Name, restartMethod.Call)
	testenv.GoldenRPC(t, logsMethod.Name, logsMethod.Call)
}
