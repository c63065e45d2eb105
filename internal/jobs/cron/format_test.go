package cron

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/testenv"
)

// Nodes also send a lord.Run to each other.
func TestHistoryFormatMatchesGolden(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	run := lord.Run{
		Scheduled: at.Add(time.Minute), Until: at.Add(2 * time.Minute), Started: at.Add(time.Hour), Epoch: 7, Node: "node-a",
		Outcome: lord.RunFailed, Duration: time.Second, Code: 1, Error: "failed", Output: "output\n",
	}
	testenv.GoldenJSON(t, "history", historyFile{at, lord.Job{Runs: []lord.Run{run}, Failure: run, Disabled: true, Switched: at}})
}

func TestPeerRPCsMatchGolden(t *testing.T) {
	testenv.GoldenRPC(t, backgroundMethod.Name, backgroundMethod.Call)
	testenv.GoldenRPC(t, runMethod.Name, runMethod.Call)
}
