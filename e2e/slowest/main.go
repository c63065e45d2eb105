// Command slowest summarizes the output of `go test -json`. It prints the full output of failed tests and only the
// logged measurements of the others, followed by the slowest tests and a recap of the failures without process logs. It
// exits with code 1 if a test failed.
//
//	go test -json ./... | go run ./e2e/slowest [-n 10]
package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
)

// testEvent is one line of test2json output; see go doc test2json.
type testEvent struct {
	Action, Package, Test, Output string
	Elapsed                       float64 // seconds
}

func main() {
	n := flag.Int("n", 10, "number of slowest tests to list")
	flag.Parse()
	failed, err := report(os.Stdin, os.Stdout, *n)
	if err != nil {
		fmt.Fprintln(os.Stderr, "slowest:", err)
	}
	if failed || err != nil {
		os.Exit(1)
	}
}

func report(in io.Reader, out io.Writer, n int) (failed bool, err error) {
	output := map[string][]string{} // output of each running test
	var finished []testEvent
	var failures []string
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 16<<20)

	for lines.Scan() {
		var e testEvent
		if json.Unmarshal(lines.Bytes(), &e) != nil {
			fmt.Fprintln(out, lines.Text()) // errors from the go command are not JSON
			continue
		}

		name := e.Package + " " + e.Test
		switch e.Action {
		case "output", "build-output":
			if e.Test == "" {
				fmt.Fprint(out, e.Output)
			} else {
				output[name] = append(output[name], e.Output)
			}
		case "pass", "fail", "skip", "build-fail":
			bad := strings.HasSuffix(e.Action, "fail")
			failed = failed || bad
			if e.Test != "" {
				printOutput(out, output[name], bad)
				if bad {
					failures = append(failures, testMessages(output[name])...)
				}
				delete(output, name)
				finished = append(finished, e)
			}
		}
	}

	for _, rest := range output { // tests that never finished
		failed = true
		printOutput(out, rest, true)
	}

	slices.SortFunc(finished, func(a, b testEvent) int { return cmp.Compare(b.Elapsed, a.Elapsed) })
	if len(finished) == 0 {
		fmt.Fprintln(out, "no tests ran")
		return true, lines.Err()
	}

	fmt.Fprintln(out, "slowest tests:")
	for _, e := range finished[:min(n, len(finished))] {
		fmt.Fprintf(out, "%7.1f s  %s\n", e.Elapsed, e.Test)
	}

	if len(failures) > 0 {
		fmt.Fprintf(out, "failures:\n%s", strings.Join(failures, ""))
	}
	return failed, lines.Err()
}

// printOutput prints all output of a test or, unless all is set, only its own messages. Node and script logs of a
// passing test are omitted.
func printOutput(out io.Writer, output []string, all bool) {
	if !all {
		output = testMessages(output)
	}
	for _, line := range output {
		fmt.Fprint(out, line)
	}
}

// testMessages returns the lines that a test logged itself, and its result line, without the log lines of other
// programs. It returns nil if the test logged nothing.
func testMessages(output []string) (out []string) {
	const inner = "        " // indentation of continuation lines
	own, any := false, false
	for _, line := range output {
		if !strings.HasPrefix(line, inner) {
			own = strings.HasPrefix(line, "    ") && strings.Contains(line, ".go:")
		}
		mine := own && !strings.Contains(line, " level=")
		any = any || mine
		if mine || strings.HasPrefix(line, "--- ") {
			out = append(out, line)
		}
	}

	if !any {
		return nil
	}
	return out
}
