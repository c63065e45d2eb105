package clusterhealth

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestProblemFileMatchesGolden(t *testing.T) {
	p := savedProblem{Kind: "no-lord", Node: "n1", Subject: "web", Since: time.Unix(8, 0).UTC()}
	testenv.GoldenJSON(t, "problems", problemFile{Version: problemFileVersion, Problems: []savedProblem{p}})
}
