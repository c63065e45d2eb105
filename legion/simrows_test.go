//go:build !race

package legion

import (
	"flag"
	"fmt"
	"strings"
	"testing"
)

var simRows = flag.Int("sim.rows", 0, "seeds for each row of broken rules; 0 stops at the first violation")

// This test validates the invariant checker: disabling a safety rule must produce a violation that the checker detects.
func TestSimulationFindsBrokenRules(t *testing.T) {
	var table strings.Builder
	for _, row := range brokenRules {
		t.Run(row.name, func(t *testing.T) {
			setup := func(seed uint64) simSetup {
				s := faultySetup(seed, 3)
				s.broken = row.broken
				for _, change := range row.setup {
					change(&s)
				}
				return s
			}

			seeds, step := row.seeds, 10
			if *simRows > 0 {
				seeds, step = *simRows, *simRows
			}
			kinds := map[string]int{}

			for first := 1; first <= seeds && !row.want.met(kinds); first += step {
				for rule, n := range countViolations(simulate(t, first, step, setup).violations) {
					kinds[rule] += n
				}
			}

			if want := row.want; (want <= wantSlow) != want.met(kinds) && want != wantRarelyUnsafe {
				t.Errorf("in %d runs: %v", seeds, kinds)
			}
			t.Logf("violations in at most %d runs: %v", seeds, kinds)
			fmt.Fprintf(&table, "| %s | %s | %d |", row.name, row.rule, kinds["runs"])
			for _, rule := range []string{"I1", "I2", "I2s", "I2h", "I3", "other"} {
				fmt.Fprintf(&table, " %d |", kinds[rule])
			}
			fmt.Fprintln(&table)
		})
	}

	if *simRows > 0 {
		t.Logf("failed runs out of %d, by invariant:\n| broken rule | rule | failed | I1 | I2 | I2s | I2h | I3 | other |\n|---|---|---|---|---|---|---|---|---|\n%s", *simRows, table.String())
	}
}

// met reports whether the runs so far contain the kind of violation that the expectation requires or forbids.
func (e expectation) met(kinds map[string]int) bool {
	switch e {
	case wantSlow, wantClean:
		return kinds["runs"] > 0
	}
	return kinds["unsafe"] > 0
}

// countViolations returns the number of runs that violated each invariant.
func countViolations(bad map[uint64][]violation) map[string]int {
	out := map[string]int{"runs": len(bad)}
	for _, list := range bad {
		had := map[string]bool{}
		for _, v := range list {
			switch v.rule {
			case "I1", "I2", "I2s", "I2h", "I3":
				had[v.rule], had["unsafe"] = true, true
			default:
				had["other"] = true
			}
		}

		for rule := range had {
			out[rule]++
		}
	}
	return out
}
