package main

import (
	"strings"
	"testing"
)

func TestReport(t *testing.T) {
	const passing = `{"Action":"output","Package":"p","Test":"TestA","Output":"=== RUN   TestA\n"}
{"Action":"output","Package":"p","Test":"TestA","Output":"    a_test.go:1: measured 5 s\n"}
{"Action":"output","Package":"p","Test":"TestA","Output":"--- PASS: TestA (5.00s)\n"}
{"Action":"pass","Package":"p","Test":"TestA","Elapsed":5}
{"Action":"output","Package":"p","Test":"TestB","Output":"--- PASS: TestB (7.00s)\\n"}
{"Action":"pass","Package":"p","Test":"TestB","Elapsed":7}
{"Action":"pass","Package":"p","Test":"TestC","Elapsed":1}
{"Action":"output","Package":"p","Output":"ok  \tp\t13s\n"}
{"Action":"pass","Package":"p","Elapsed":13}
`

	for name, tt := range map[string]struct {
		in     string
		failed bool
		out    string
	}{
		"passing": {passing, false, "    a_test.go:1: measured 5 s\n--- PASS: TestA (5.00s)\nok  \tp\t13s\nslowest tests:\n    7.0 s  TestB\n    5.0 s  TestA\n"},
		"failing": {
			`{"Action":"output","Package":"p","Test":"TestA","Output":"what it printed\n"}
{"Action":"fail","Package":"p","Test":"TestA","Elapsed":5}
`, true, "what it printed\nslowest tests:\n    5.0 s  TestA\n",
		},
		"failure recap": {
			`{"Action":"output","Package":"p","Test":"TestA","Output":"    a_test.go:1: want 1\n"}
{"Action":"output","Package":"p","Test":"TestA","Output":"    a_test.go:2: time=1 level=INFO\n"}
{"Action":"output","Package":"p","Test":"TestA","Output":"--- FAIL: TestA (5.00s)\n"}
{"Action":"fail","Package":"p","Test":"TestA","Elapsed":5}
`, true, "    a_test.go:1: want 1\n    a_test.go:2: time=1 level=INFO\n--- FAIL: TestA (5.00s)\nslowest tests:\n    5.0 s  TestA\n" +
				"failures:\n    a_test.go:1: want 1\n--- FAIL: TestA (5.00s)\n",
		},
		"does not build": {`{"Action":"build-output","Output":"x.go:1: no\n"}
{"Action":"build-fail"}
`, true, "x.go:1: no\nno tests ran\n"},
		"unfinished test": {`{"Action":"output","Package":"p","Test":"TestA","Output":"panic: no\n"}
`, true, "panic: no\nno tests ran\n"},
		"not JSON": {"go: no\n", true, "go: no\nno tests ran\n"},
	} {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder
			failed, err := report(strings.NewReader(tt.in), &out, 2)
			if failed != tt.failed || err != nil || out.String() != tt.out {
				t.Errorf("report = %v, %v, %q; want %v and %q", failed, err, out.String(), tt.failed, tt.out)
			}
		})
	}
}
