package touch

import (
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestCountsFileMatchesGolden(t *testing.T) {
	r := NewClusterRunner(Config{}, Executor{}, nil, "", nil)
	r.markHandled(File{Legion: "web", Path: "/run/trigger", Command: "deploy"}, 3)
	testenv.GoldenJSON(t, "counts", r.done)
}
