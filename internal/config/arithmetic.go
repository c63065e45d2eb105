package config

import (
	"errors"
	"strconv"
	"strings"
)

// evalArithmetic computes what stands in %( ) when it has a blank: words and + - * / from left to right, without
// precedence; ++ and -- count what is there up or down, and two values side by side become one text. A name
// that nothing defines is nothing. core/config.c has the same, and its table of results is in testdata.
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
		operator, ok = "", true
	}
	return result, ok
}

// applyOperator wraps around at 64 bits; what is divided by 0 is 0.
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

// leadingInt reads the digits that a text begins with, as C's strtoll does: none are 0, too many the end of the numbers.
func leadingInt(s string) int64 {
	s = strings.TrimLeft(s, " \t\n\v\f\r")
	end := 0
	for i, c := range []byte(s) {
		if c >= '0' && c <= '9' {
			end = i + 1
		} else if i > 0 || c != '-' && c != '+' {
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
