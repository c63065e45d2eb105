// Package suggest finds the closest known name to a misspelled one, for "did you mean" messages.
package suggest

// Nearest returns the name with the smallest edit distance to word, and whether that distance is at most maxDistance.
// On a tie, the earlier name wins.
func Nearest(word string, names []string, maxDistance int) (name string, found bool) {
	best := maxDistance + 1
	for _, n := range names {
		if d := editDistance(word, n, best); d < best {
			name = n
			best = d
		}
	}
	return name, best <= maxDistance
}

// editDistance returns the Levenshtein distance between the bytes of a and b, capped at limit.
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
