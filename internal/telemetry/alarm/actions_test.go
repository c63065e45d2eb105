package alarm

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cohortd/cohort/internal/telemetry/alarm/report"
)

// An event sent to an unsupported action counts as failed, not as delivered.
func TestUnsupportedActionCountsAsFailed(t *testing.T) {
	for text, want := range map[string]string{"cachefull signal:17": "use cmd:", "worker mule:1": "use cmd:"} {
		t.Run(text, func(t *testing.T) {
			runWithFixture(t, parseConfig(t, text), func(w *fixture) {
				name, _, _ := strings.Cut(text, " ")
				if err := w.Test(t.Context(), name); err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("Test(%s) = %v, want ...%s", name, err, want)
				}
				if err := w.Raise(name, report.Event{Kind: "rule", Text: "full"}); err != nil {
					t.Error(err)
				}

				synctest.Wait()
				if s := w.stats(); s.Delivered != 0 || s.Failed != 1 || len(w.logLines(want)) != 1 {
					t.Errorf("%s: %+v, want one event that failed, and a line in the log:\n%s", text, s, &w.logs)
				}
			})
		})
	}
}
