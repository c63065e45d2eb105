package clusterhealth

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestPeerRPCsMatchGolden(t *testing.T) {
	testenv.GoldenRPC(t, reportMethod.Name+"-barred", reportMethod.Call)
	testenv.GoldenExtends(t, "rpc-health.report-barred", "rpc-health.report-addresses")
	testenv.GoldenExtends(t, "rpc-health.report-addresses", "rpc-"+reportMethod.Name)
}
