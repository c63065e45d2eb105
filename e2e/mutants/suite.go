package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

// suite describes one invocation of go test.
type suite struct {
	pkg   string
	run   string // test names, separated by |
	flags string // additional go test flags
	hangs bool   // see hanging
}

// hanging declares that the mutant makes the tests of s hang. Only then does a timeout count as a kill.
func hanging(s suite) suite {
	s.hangs = true
	return s
}

// e2eTest returns tests of the integration tier in the directory e2e/dir.
func e2eTest(dir, run string) suite {
	return suite{pkg: "./e2e/" + dir, run: run, flags: "-tags=integration"}
}

func (s suite) String() string { return strings.TrimSpace(s.pkg + " " + s.run + " " + s.flags) }

func (s suite) tests() []string { return strings.Split(s.run, "|") }

// testResult is the outcome of running a suite.
type testResult struct {
	output   string
	took     time.Duration
	buildErr error    // set if the tests could not be built or started
	failed   []string // failed tests, or the message of a panic, deadlock or timeout
}

// timedOut is the entry of testResult.failed for the timeout of go test.
const timedOut = "panic: test timed out"

// mutantProblem returns "" if the run of s has killed its mutant, and otherwise describes the problem.
func (r testResult) mutantProblem(s suite) string {
	switch {
	case r.buildErr != nil:
		return fmt.Sprintf("build failed: %v", r.buildErr)
	case r.failed == nil:
		return "survived " + s.String()
	case r.failed[0] == timedOut && !s.hangs:
		return "no test failed before the timeout of " + s.String()
	}
	return ""
}

// Timeouts for go test.
const (
	hangTimeout     = "2m"
	mutantTimeout   = "4m"  // longer than a test waits for a condition
	baselineTimeout = "10m" // the baseline runs many tests
)

func (t *testRunner) test(s suite, overlay string) testResult {
	timeout := mutantTimeout
	if s.hangs {
		timeout = hangTimeout
	}
	if overlay == "" {
		timeout = baselineTimeout
	}

	// A later -tags in s.flags replaces this one.
	args := []string{"test", "-tags=simulation", "-count=1", "-vet=off", "-v", "-failfast", "-timeout=" + timeout, "-run=" + anchored(s.run), s.pkg}
	args = append(args, strings.Fields(s.flags)...)
	cmd := isolatedCommand("go", args...)
	cmd.Dir = t.root
	cmd.Env = os.Environ()
	if overlay != "" { // GOFLAGS also applies the mutant to binaries that the tests build
		cmd.Env = append(cmd.Env, "GOFLAGS="+strings.TrimSpace(os.Getenv("GOFLAGS")+" -overlay="+overlay))
	}

	start := time.Now()
	out, err := cmd.CombinedOutput()
	r := testResult{output: string(out), took: time.Since(start)}
	if t.verbose {
		t.logf("%s\n%s", s, out)
	}

	var exit *exec.ExitError
	switch {
	case err == nil:
	case !errors.As(err, &exit):
		r.buildErr = err
	case buildFailure.MatchString(r.output) || !strings.Contains(r.output, "FAIL"):
		r.buildErr = err
	default:
		r.failed = parseFailures(r.output)
	}
	return r
}

// buildFailure matches the output of a failed build: of the tests, or of a binary that a test builds. The latter fails
// the test, but does not kill a mutant. The go command prints "# package" above the compiler's errors.
var buildFailure = regexp.MustCompile(`(?m)\[(build|setup) failed\]|^\s*# \S+\n\s*\S+:\d+:\d+: `)

// isolatedCommand returns a command that runs in its own PID namespace, if permitted, so that a mutant cannot leave
// guardians or daemons on the machine. The shell runs as PID 1 and reaps orphans.
func isolatedCommand(name string, args ...string) *exec.Cmd {
	unshareArgs := []string{"--pid", "--fork", "--kill-child", "--mount-proc"}
	if exec.Command("unshare", append(unshareArgs, "true")...).Run() != nil {
		return exec.Command(name, args...)
	}
	return exec.Command("unshare", slices.Concat(unshareArgs, []string{"sh", "-c", `"$@"; exit $?`, "sh", name}, args)...)
}

// anchored converts test and subtest names to a -run pattern that matches exactly those names.
func anchored(names string) string {
	list := strings.Split(names, "|")
	for i, name := range list {
		top, below, ok := strings.Cut(name, "/")
		if list[i] = "^" + top + "$"; ok {
			list[i] += "/^" + regexp.QuoteMeta(below) + "$"
		}
	}
	return strings.Join(list, "|")
}

var failLine = regexp.MustCompile(`(?m)^--- FAIL: (\S+)|^(panic: test timed out)|^(panic: .*)|^(fatal error: .*)`)

// parseFailures returns the failed tests, panics and fatal errors in the output of go test.
func parseFailures(output string) (failures []string) {
	for _, m := range failLine.FindAllStringSubmatch(output, -1) {
		failures = append(failures, strings.TrimSpace(strings.Join(m[1:], "")))
	}
	if failures == nil {
		failures = []string{"unexpected exit"}
	}
	return failures
}

// baselineProblem returns "" if the run passed and included each of the named tests, and otherwise describes the
// problem.
func (r testResult) baselineProblem(names []string) string {
	switch {
	case r.buildErr != nil:
		return fmt.Sprintf("build failed: %v", r.buildErr)
	case r.failed != nil:
		return "failed: " + strings.Join(r.failed, ", ")
	}
	for _, name := range names {
		if !strings.Contains(r.output, "--- PASS: "+name+" ") {
			return "test " + name + " does not exist or was skipped"
		}
	}
	return ""
}

func (r testResult) tail(n int) string { return r.output[max(0, len(r.output)-n):] }

// parallel calls do for each element, with at most workers() calls at a time.
func parallel[T any](all []T, do func(T)) {
	var wg sync.WaitGroup
	next := make(chan T)
	for range workers() {
		wg.Go(func() {
			for one := range next {
				do(one)
			}
		})
	}

	for _, one := range all {
		next <- one
	}
	close(next)
	wg.Wait()
}
