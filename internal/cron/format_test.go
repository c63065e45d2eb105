package cron

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestHistoryFormatMatchesGolden(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	testenv.GoldenJSON(t, "history", historyFile{Last: at, Runs: []*Run{{
		Node: "node-a", Scheduled: at.Add(time.Minute), Began: at.Add(time.Hour), Ended: true, Took: time.Second,
		Code: 1, Signal: "killed", Limited: true, Error: "failed", Lines: []string{"output"},
	}}})
}
