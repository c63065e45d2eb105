package rollout

import (
	"testing"

	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/health"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestPeerRPCsMatchGolden(t *testing.T) {
	testenv.GoldenRPC(t, announceMethod.Name, announceMethod.Call)
	testenv.GoldenRPC(t, upstreamMethod.Name, upstreamMethod.Call)
}

func TestWorkloadDigestMatchesGolden(t *testing.T) {
	testenv.GoldenText(t, "digest", Digest(testenv.Sample[daemons.Spec](), testenv.JSONSample[[]health.Check]()))
}
