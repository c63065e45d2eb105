package auth

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestMetricsSumRulesWithSameAction(t *testing.T) {
	m, label := testenv.Metrics{}, Label{Action: "basicauth"}
	collectMetrics(m, []Stats{{Label: label, Accepted: 4}, {Label: label, Accepted: 5}})
	m.Expect(t, testenv.Metrics{"cohort_auth_attempts_total method basicauth result accepted": 9})
}
