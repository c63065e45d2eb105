package bootstrap

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cohortd/cohort/internal/cluster"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestVotersFileMatchesGolden(t *testing.T) {
	voters := []string{"node-a", "node-b"}
	data, err := encodeVoters(voters)
	if err != nil {
		t.Fatal(err)
	}
	testenv.GoldenText(t, "voters", fmt.Sprintf("%s %s", votersFile, data))

	if got, err := parseVoters(data); err != nil || !slices.Equal(got, voters) {
		t.Errorf("parseVoters = %q, %v, want %q", got, err, voters)
	}
}

func TestPeakVotersFileMatchesGolden(t *testing.T) {
	b := &Bootstrapper{Dir: t.TempDir(), Identity: &cluster.Identity{ClusterID: "cluster-a"}}
	if err := writePeakVoters(b.Dir, 3); err != nil {
		t.Fatal(err)
	}
	data, err := os.ReadFile(filepath.Join(b.Dir, PeakVotersFile))
	if err != nil {
		t.Fatal(err)
	}
	testenv.GoldenText(t, "peak-voters", fmt.Sprintf("%s %q", PeakVotersFile, data))

	if err := b.Load(); err != nil || b.peakVoters.Load() != 3 {
		t.Errorf("Load = %v with %d voters, want nil and 3", err, b.peakVoters.Load())
	}
}

func TestSeenFileMatchesGolden(t *testing.T) {
	b := &Bootstrapper{Dir: t.TempDir()}
	var lines []string
	for _, id := range []string{"cluster-a", ""} {
		if err := b.saveChoice(id); err != nil {
			t.Fatal(err)
		}

		data, err := os.ReadFile(filepath.Join(b.Dir, seenFile))
		if err != nil {
			t.Fatal(err)
		}
		lines = append(lines, fmt.Sprintf("%s %q", seenFile, data))
	}
	testenv.GoldenText(t, "seen", lines...)

	restarted := &Bootstrapper{Dir: b.Dir, Identity: new(cluster.Identity)}
	if err := restarted.Load(); err != nil || !restarted.seen.Load() {
		t.Errorf("Load = %v with seen = %v, want nil and true", err, restarted.seen.Load())
	}
}
