package cron

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestHistoryFormatMatchesGolden(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	testenv.GoldenJSON(t, "history", historyFile{Last: at, Runs: []*RunRecord{{
		Node: "node-a", Scheduled: at.Add(time.Minute), Started: at.Add(time.Hour), Finished: true, Duration: time.Second,
		Code: 1, Signal: "killed", TimedOut: true, Error: "failed", Lines: []string{"output"},
	}}})
}
