package lang

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// arithmeticVariables defines the names used in testdata/arithmetic.txt.
var arithmeticVariables = map[string]string{
	"a": "7", "b": "3", "zero": "0", "neg": "-12", "plus": "+5", "text": "abc", "mixed": "12abc", "point": "1.9", "empty": "", "hex": "0x10",
	"big": "9223372036854775807", "small": "-9223372036854775808", "over": "99999999999999999999", "blank": "4 2",
}

const arithmeticTable = "testdata/arithmetic.txt"

// TestArithmeticMatchesUWSGI evaluates every "EXPRESSION = RESULT" line of a table recorded from uwsgi. If uwsgi is
// installed, the table is also checked against it.
func TestArithmeticMatchesUWSGI(t *testing.T) {
	if *update {
		recordArithmetic(t)
	}
	table, err := os.ReadFile(arithmeticTable)
	if err != nil {
		t.Fatal(err)
	}

	var exprs, wants []string
	for line := range strings.Lines(string(table)) {
		expr, want, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " = ")
		exprs, wants = append(exprs, expr), append(wants, want)
	}

	if len(exprs) < 300 {
		t.Fatalf("%s has only %d lines", arithmeticTable, len(exprs))
	}
	for i, expr := range exprs {
		got, ok := evalArithmetic(expr, lookupArithmeticVariable)
		if !ok {
			got = "%(" + expr + ")"
		}
		if got != wants[i] {
			t.Errorf("evalArithmetic(%q) = %q, want %q", expr, got, wants[i])
		}
	}

	if real := evalWithUWSGI(t, exprs); real != nil && !*update {
		for i, got := range real {
			if got != wants[i] {
				t.Errorf("uwsgi: %q = %q, recorded was %q", exprs[i], got, wants[i])
			}
		}
	}
}

func lookupArithmeticVariable(name string) (string, bool) {
	value, found := arithmeticVariables[name]
	return value, found
}

// recordArithmetic regenerates the table from typical, malformed and 300 random expressions.
func recordArithmetic(t *testing.T) {
	exprs := []string{
		"a + b", "a - b", "a * b", "a / b", "a + b * 2", "a ++", "a --", "a b", "a + 10", "a / 0", "a b + 1", "+ a", "a +", "++", " a ", "a  +  b",
		"none + 1", "a none", "-5 + 1", "1 - -5", "2 3", "0 - a / 2", "a +b", "a + + b", "a + - b", "a ++ ++", "++ a", "a ++ b", "text + 1", "mixed + 1", "point + 1",
		"hex + 1", "big + 1", "big ++", "small --", "over + 0", "over - 1", "blank + 1", "a * empty", "plus + 1", "neg / 5", "neg / b", "+ -", "a + b -", "007 + 1", "007 1",
	}

	random := rand.New(rand.NewPCG(1, 2))
	words := []string{"a", "b", "zero", "neg", "plus", "text", "mixed", "point", "empty", "hex", "big", "blank", "none", "1", "20", "300"}
	for range 300 {
		expr := words[random.IntN(len(words))] + " "
		for range 1 + random.IntN(4) {
			expr += []string{"+ ", "- ", "* ", "/ ", "++ ", "-- ", ""}[random.IntN(7)] + words[random.IntN(len(words))] + " "
		}
		exprs = append(exprs, strings.TrimSuffix(expr, " "))
	}

	var table strings.Builder
	for i, result := range evalWithUWSGI(t, exprs) {
		fmt.Fprintf(&table, "%s = %s\n", exprs[i], result)
	}
	if err := os.WriteFile(arithmeticTable, []byte(table.String()), 0o644); err != nil {
		t.Fatal(err)
	}
}

// evalWithUWSGI evaluates exprs with uwsgi. It returns nil if uwsgi is not installed.
func evalWithUWSGI(t *testing.T, exprs []string) (results []string) {
	var ini strings.Builder
	ini.WriteString("[uwsgi]\n")
	for name, value := range arithmeticVariables {
		fmt.Fprintf(&ini, "%s = %s\n", name, value)
	}

	for i, expr := range exprs {
		fmt.Fprintf(&ini, "result%d = [%%(%s)]\n", i, expr)
	}
	file := t.TempDir() + "/a.ini"
	if err := os.WriteFile(file, []byte(ini.String()), 0o600); err != nil {
		t.Fatal(err)
	}

	shown, found := uwsgiShowConfig(t, file, nil, nil)
	if !found {
		return nil
	}
	values := map[string]string{}
	for line := range strings.Lines(shown) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), " = ")
		values[key] = strings.Trim(value, "[]")
	}

	for i := range exprs {
		results = append(results, values[fmt.Sprintf("result%d", i)])
	}
	return results
}

// Evaluation is left to right for any spacing, and no input causes a panic.
func TestArithmeticProperties(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		sum := rapid.Int64().Draw(t, "first")
		values := map[string]string{"v": fmt.Sprint(sum)}
		expr := "v"
		for i := range rapid.IntRange(1, 8).Draw(t, "operands") {
			name, operand := fmt.Sprintf("v%d", i), rapid.Int64().Draw(t, "operand")
			values[name] = fmt.Sprint(operand)
			operator := rapid.SampledFrom([]string{"+", "-", "*", "/"}).Draw(t, "operator")
			expr += strings.Repeat(" ", rapid.IntRange(1, 3).Draw(t, "blanks")) + operator + " " + name

			switch {
			case operator == "+":
				sum += operand
			case operator == "-":
				sum -= operand
			case operator == "*":
				sum *= operand
			case operand == 0:
				sum = 0
			default:
				sum /= operand
			}
		}

		got, ok := evalArithmetic(expr, func(name string) (string, bool) { v, found := values[name]; return v, found })
		if !ok || got != fmt.Sprint(sum) {
			t.Fatalf("evalArithmetic(%q) with %v = %q, want %d", expr, values, got, sum)
		}
	})

	rapid.Check(t, func(t *rapid.T) {
		evalArithmetic(rapid.String().Draw(t, "expr"), func(string) (string, bool) { return rapid.String().Draw(t, "value"), true })
	})
}
