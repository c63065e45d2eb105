package touch

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/daemons"
)

// inheritedFor returns an Executor.Inherited with one run that ends after d.
func inheritedFor(d time.Duration) func(File) int {
	end := time.Now().Add(d)
	return func(File) int {
		if time.Now().Before(end) {
			return 1
		}
		return 0
	}
}

func TestOverlapPolicyAppliesToInheritedRun(t *testing.T) {
	for overlap, want := range map[Overlap][]string{
		Queue:    {"create a 10s"},
		Skip:     nil,
		Parallel: {"create a 200ms"},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newWatcherFixture(t)
			f.inherited = inheritedFor(9500 * time.Millisecond)
			f.watch(Config{Overlap: overlap}, nil, "a")
			f.write("a")

			time.Sleep(time.Minute)
			f.want(overlap.String(), want...)
			f.stop()
		})
	}
}

func TestClusterTouchWaitsForInheritedRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t)
		c.inherited = inheritedFor(9500 * time.Millisecond)
		stop := c.startNode()
		synctest.Wait()
		c.set(func() { c.committed = 2 })

		time.Sleep(time.Minute)
		stop()
		if want := []time.Duration{10 * time.Second}; !slices.Equal(c.ran, want) {
			t.Errorf("the command started at %v, want %v", c.ran, want)
		}
	})
}

func TestInheritanceCountsOwnAndEditedCommands(t *testing.T) {
	build := File{Path: "/a", Command: "build"}
	for name, tt := range map[string]struct {
		job  daemons.UnfinishedJob
		want int
	}{
		"same command":     {daemons.UnfinishedJob{Command: "build", Env: []string{"COHORT_TOUCHED=/a"}}, 1},
		"edited command":   {daemons.UnfinishedJob{Command: "build -v", Env: []string{"COHORT_TOUCHED=/a"}}, 1},
		"another entry":    {daemons.UnfinishedJob{Command: "notify", Env: []string{"COHORT_TOUCHED=/a"}}, 0},
		"another file":     {daemons.UnfinishedJob{Command: "build", Env: []string{"COHORT_TOUCHED=/ab"}}, 0},
		"no touch command": {daemons.UnfinishedJob{Command: "build"}, 0},
	} {
		in := Inheritance{
			Jobs:       func() []daemons.UnfinishedJob { return []daemons.UnfinishedJob{tt.job} },
			Configured: []File{build, {Path: "/a", Command: "notify"}},
		}
		if got := in.Runs(build); got != tt.want {
			t.Errorf("%s: Runs = %d, want %d", name, got, tt.want)
		}
	}
}
