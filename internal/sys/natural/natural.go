// Package natural orders names so that a run of digits compares as a number.
package natural

import "strings"

// Compare compares names in natural order, in which file9 sorts before file10.
func Compare(a, b string) int {
	x, y := a, b
	for x != "" && y != "" {
		if isDigit(x[0]) && isDigit(y[0]) {
			var m, n string
			m, x = cutDigits(x)
			n, y = cutDigits(y)
			if len(m) != len(n) {
				return len(m) - len(n)
			}
			if m != n {
				return strings.Compare(m, n)
			}
			continue
		}

		if x[0] != y[0] {
			return int(x[0]) - int(y[0])
		}
		x, y = x[1:], y[1:]
	}

	if len(x) != len(y) {
		return len(x) - len(y)
	}
	return strings.Compare(a, b) // equal except for leading zeros
}

func isDigit(c byte) bool { return c >= '0' && c <= '9' }

// cutDigits splits text after its leading digits, and strips leading zeros from them.
func cutDigits(text string) (digits, rest string) {
	end := 0
	for end < len(text) && isDigit(text[end]) {
		end++
	}
	return strings.TrimLeft(text[:end], "0"), text[end:]
}
