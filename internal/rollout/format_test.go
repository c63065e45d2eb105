package rollout

import (
	"testing"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/health"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestPeerRPCsMatchGolden(t *testing.T) {
	testenv.GoldenRPC(t, announceMethod.Name, announceMethod.Call)
	testenv.GoldenRPC(t, upstreamMethod.Name, upstreamMethod.Call)
	testenv.GoldenRPC(t, unconfirmedMethod.Name, unconfirmedMethod.Call)
}

func TestHandoffStateMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "state", testenv.JSONSample[api.Unconfirmed]())
}

func TestWorkloadDigestMatchesGolden(t *testing.T) {
	testenv.GoldenText(t, "digest", Digest(testenv.Sample[daemons.Spec](), testenv.JSONSample[[]health.Check]()))
}
