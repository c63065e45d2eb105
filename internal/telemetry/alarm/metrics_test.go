package alarm

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestMetricsReportCounts(t *testing.T) {
	m := testenv.Metrics{}
	collectMetrics(m, []Status{{Name: "ops", Stats: Stats{9, 2, 5, 1, 3}}})
	m.Expect(t, testenv.Metrics{
		"cohort_alarm_raised_total alarm ops": 9, "cohort_alarm_delivered_total alarm ops": 2, "cohort_alarm_repeated_total alarm ops": 5,
		"cohort_alarm_dropped_total alarm ops": 1, "cohort_alarm_failed_total alarm ops": 3,
	})
}
