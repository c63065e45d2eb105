package daemons

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestStateFileFormatMatchesGolden(t *testing.T) {
	testenv.GoldenJSON(t, "statefile", note{
		Token: "0123456789abcdef", PID: 1, Start: 2, Kernel: "boot-id", Legion: "web", Epoch: 3, Node: "node-a", Boot: 4,
		Leaf: "/sys/fs/cgroup/cohort-1", UnlordHooks: []string{"true"}, HookTimeout: time.Second, EndsIn: time.Minute,
	})
}
