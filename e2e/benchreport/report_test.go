package benchreport

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestGeneratedFilesMatchResults(t *testing.T) {
	const docs = "../../docs/internals"
	rows, err := load(docs)
	if err != nil {
		t.Fatal(err)
	}
	if found := selectRows(rows, leadingRows); len(found) != len(leadingRows) {
		t.Errorf("the results have only %d of the rows %q", len(found), leadingRows)
	}

	files, err := generate(docs, rows)
	if err != nil {
		t.Fatal(err)
	}

	for name, want := range files {
		if got, err := os.ReadFile(filepath.Join(docs, name)); err != nil || string(got) != want {
			t.Errorf("docs/internals/%s is out of date (%v); run `go run . -render` in e2e/bench", name, err)
		}
	}
}

func TestVerdictComparesMedianWithGoal(t *testing.T) {
	// The ratios of the rounds are 0.5, 2 and 0.75. The ratio of the medians would be 1.
	sides := []Side{{Cohort, []float64{10, 20, 30}}, {"peer", []float64{20, 10, 40}}}
	for name, c := range map[string]struct {
		row  Row
		want Verdict
	}{
		"ratio at the goal":    {Row{Sides: sides, Goal: Goal{0.75, "peer"}}, Met},
		"ratio below the goal": {Row{Sides: sides, Goal: Goal{0.8, "peer"}}, Missed},
		"at the maximum":       {Row{Sides: sides, Goal: Goal{Value: 20}, LowerIsBetter: true}, Met},
		"above the maximum":    {Row{Sides: sides, Goal: Goal{Value: 19}, LowerIsBetter: true}, Missed},
		"no goal":              {Row{Sides: sides}, Reported},
		"no older build":       {Row{Sides: sides, Goal: Goal{0.9, Before}}, Reported},
		"no measurement":       {Row{Goal: Goal{0.9, Before}}, Failed},
	} {
		if got := c.row.Verdict(); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestRowWithoutGoalReportsItsRatio(t *testing.T) {
	row := Row{Sides: []Side{{Cohort, []float64{10, 20, 30}}, {"peer", []float64{20, 10, 40}}}, Goal: Goal{Against: "peer"}}
	if got, want := row.Summary(), "median: cohort 20.0, peer 20.0; goal: none; 0.75 × peer (0.50-2.00)"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestUpdateReplacesOnlyMeasuredRows(t *testing.T) {
	docs := t.TempDir()
	for name, text := range map[string]string{resultsFile: `{"version": 1}`, pageFile: "head\n" + tableStart + tableEnd + "tail\n"} {
		if err := os.WriteFile(filepath.Join(docs, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	row := func(id string, value float64) Row {
		return Row{
			ID: id, Title: id, Unit: "/s", Goal: Goal{0.5, "peer"}, Date: "2026-01-02", Cores: 2,
			Sides: []Side{{Cohort, []float64{value}}, {Before, []float64{12.34}}, {"peer", []float64{40_049}}},
		}
	}

	if err := Update(docs, []string{"main/proxy", "b", "removed", "c"}, row("c", 1), row("b", 1), row("main/proxy", 30_000), row("removed", 1)); err != nil {
		t.Fatal(err)
	}
	if err := Update(docs, []string{"main/proxy", "b", "c"}, row("b", 4000), Row{ID: "c", Title: "c"}); err != nil {
		t.Fatal(err)
	}

	const header = "| Work | cohort | In the same run | Ratio | Better |\n|---|---|---|---|---|"
	want := strings.Join([]string{
		"head\n" + tableStart,
		header,
		"| main/proxy | **30,000/s** | peer 40,000/s | 0.75 × peer (0.75-0.75) | higher |",
		"\n![Bar chart of the table above](performance.svg)\n\n## Further results\n",
		header,
		"| b | **4,000/s** | peer 40,000/s | 0.10 × peer (0.10-0.10) | higher |",
		"| c | **failed** |  |  | higher |",
		"\nMeasured: 2026-01-02, 2 cores, 1 rounds.\n",
		tableEnd + "tail\n",
	}, "\n")

	if got, err := os.ReadFile(filepath.Join(docs, pageFile)); err != nil || string(got) != want {
		t.Errorf("got (%v):\n%s\nwant:\n%s", err, got, want)
	}
}
