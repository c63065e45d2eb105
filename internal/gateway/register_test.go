package gateway

import (
	"testing"

	"github.com/cohortd/cohort/internal/gateway/proxy"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestMetricsReportRetriesByReason(t *testing.T) {
	m := testenv.Metrics{}
	collectUpstreams(m, nil, proxy.RetryStats{ConnectFailures: 1, Timeouts: 2, BadResponses: 3})
	m.Expect(t, testenv.Metrics{
		"cohort_upstream_retries_total reason connect_error": 1, "cohort_upstream_retries_total reason timeout": 2, "cohort_upstream_retries_total reason bad_response": 3,
	})
}
