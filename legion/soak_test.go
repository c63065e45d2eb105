//go:build simulation && !race

package legion

import (
	"fmt"
	"strings"
	"testing"
)

func TestLordStability(t *testing.T) {
	hours, rows := *stabilityHours, stabilityRows
	if hours == 0 {
		hours, rows = 2, stabilityRows[stabilityDefaultRow:stabilityDefaultRow+1]
	}
	var table strings.Builder

	for _, row := range rows {
		fmt.Fprintf(&table, "| %s |", row.name)
		for i, column := range stabilityColumns {
			n := row.losses(t, i, hours)
			fmt.Fprintf(&table, " %.2g |", float64(n)/float64(hours))
			if limit := poissonQuantile(1.1 * row.maxLosses[i] * float64(hours)); row.accepted() && n > limit {
				t.Errorf("%s, %s: %d losses in %d hours, want %d at most, which is %g per hour plus random variation",
					row.name, column.name, n, hours, limit, 1.1*row.maxLosses[i])
			}
		}
		fmt.Fprintln(&table)
	}
	t.Logf("losses per hour, %d hours each:\n%s", hours, table.String())
}
