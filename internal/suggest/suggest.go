// Package suggest guesses what somebody meant who wrote a name that is not known.
package suggest

// Nearest is the name that is most like word, if no more than most letters differ. Of names that are equally
// near the first one counts.
func Nearest(word string, names []string, maxDistance int) (name string, found bool) {
	best := maxDistance + 1
	for _, n := range names {
		if d := editDistance(word, n, best); d < best {
			name, best = n, d
		}
	}
	return name, best <= maxDistance
}

// editDistance counts the letters to insert, drop or replace between a and b; limit or more is limit.
func editDistance(a, b string, limit int) int {
	if d := len(a) - len(b); d >= limit || -d >= limit {
		return limit
	}
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := diagonal
			if a[i] != b[j] {
				cost++
			}
			diagonal = row[j+1]
			row[j+1] = min(cost, diagonal+1, row[j]+1)
		}
	}
	return min(row[len(b)], limit)
}
