package membersvc

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestPeerRPCsMatchGolden(t *testing.T) {
	testenv.GoldenRPC(t, statusMethod.Name, statusMethod.Call)
	testenv.GoldenRPC(t, reloadMethod.Name, reloadMethod.Call)
	testenv.GoldenRPC(t, drainMethod.Name, drainMethod.Call)
}
