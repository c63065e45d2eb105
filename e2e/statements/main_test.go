package main

import "testing"

func TestCheckFileReportsOnlyDenseStatements(t *testing.T) {
	for statement, want := range map[string]int{
		"a, b, c = 1, 2, 3":             1,
		"var a, b, c = 1, 2, 3":         1,
		"if m[k] = v; ok {}":            1,
		"if s.n--; ok {}":               1,
		"if delete(m, k); ok {}":        1,
		"switch s.f, err = f(); err {}": 1,
		"_ = a && b || c":               1,
		"_ = a || b && c":               1,
		"a, b = b, a":                   0,
		"a, b, c := f()":                0,
		"if err = f(); err != nil {}":   0,
		"_ = (a && b) || c":             0,
	} {
		findings, err := checkFile("x.go", "package x; func _() {"+statement+"}")
		if err != nil || len(findings) != want {
			t.Errorf("%s: got %q, %v; want %d findings", statement, findings, err, want)
		}
	}
}
