package lang

import (
	"errors"
	"strconv"
	"strings"
)

// evalArithmetic evaluates the contents of a %(...) placeholder that contains a space. The operators + - * / apply from
// left to right without precedence, ++ and -- increment and decrement the result so far, and adjacent operands are
// concatenated. An undefined name is the empty string. ok is false if there is no operand. This follows uWSGI's
// core/config.c; testdata/arithmetic.txt holds results recorded from uWSGI.
func evalArithmetic(expr string, value func(name string) (string, bool)) (result string, ok bool) {
	operator := ""
	for word := range strings.SplitSeq(expr, " ") {
		switch word {
		case "":
			continue
		case "+", "-", "*", "/":
			operator = word
			continue
		case "++", "--":
			if ok {
				result = applyOperator(leadingInt(result), word[:1], 1)
			}
			operator = ""
			continue
		}

		operand := word
		if !isDigits(word) {
			operand, _ = value(word)
		}

		if operator == "" {
			result += operand
		} else {
			result = applyOperator(leadingInt(result), operator, leadingInt(operand))
		}
		operator = ""
		ok = true
	}
	return result, ok
}

// applyOperator returns "a operator b" in decimal. Overflow wraps at 64 bits, and division by zero yields 0.
func applyOperator(a int64, operator string, b int64) string {
	switch operator {
	case "+":
		a += b
	case "-":
		a -= b
	case "*":
		a *= b
	case "/":
		if b == 0 {
			a = 0
		} else {
			a /= b
		}
	}
	return strconv.FormatInt(a, 10)
}

// leadingInt parses the integer at the start of s like C's strtoll: it returns 0 if there is none, and saturates on
// overflow.
func leadingInt(s string) int64 {
	s = strings.TrimLeft(s, " \t\n\v\f\r")
	end := 0
	for i, c := range []byte(s) {
		if c >= '0' && c <= '9' {
			end = i + 1
		} else if i > 0 || (c != '-' && c != '+') {
			break
		}
	}

	n, err := strconv.ParseInt(s[:end], 10, 64)
	if err != nil && !errors.Is(err, strconv.ErrRange) {
		return 0
	}
	return n
}

func isDigits(s string) bool {
	return strings.Trim(s, "0123456789") == ""
}
