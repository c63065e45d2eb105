// Command mutants runs mutation tests. Each mutant disables one safety rule, and the tests named for it must then fail.
// The source tree is not modified: the compiler receives changed copies of the files through go build -overlay.
//
//	go run ./e2e/mutants [-pkg DIR] [-run REGEXP] [-workload NAME] [-list] [-v]
//
// The same tests must pass without the mutation. It is an error if a mutant survives, does not build, or no longer
// matches the source, because a test that cannot fail and a mutant that changes nothing prove nothing. A timeout
// kills only a mutant that is declared to hang, or a slow machine would kill them all.
package main

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"
)

func main() {
	only := flag.String("run", "", "only mutants whose rule matches this regular expression")
	pkg := flag.String("pkg", "", "only mutants that change this package directory or one below it, such as ./legion")
	workload := flag.String("workload", "", "run this workload of the random schedule instead of each mutant's own tests")
	list := flag.Bool("list", false, "print the mutants and the tests that must detect them")
	verbose := flag.Bool("v", false, "print the test output")
	flag.Parse()
	if err := run(*only, *pkg, *workload, *list, *verbose); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

func run(only, pkg, workload string, list, verbose bool) error {
	chosen, err := regexp.Compile(only)
	if err != nil {
		return err
	}

	todo := slices.DeleteFunc(mutants(), func(m mutant) bool { return !chosen.MatchString(m.rule) || !m.changes(pkg) })
	if len(todo) == 0 {
		return fmt.Errorf("no mutant matches package %q and pattern %q", pkg, only)
	}

	if workload != "" {
		for i := range todo {
			todo[i].killedBy = randomSchedule(workload)
		}
	}

	if list {
		for _, m := range todo {
			fmt.Printf("%-90s %s\n", m.rule, m.killedBy)
		}
		return nil
	}

	root, err := moduleRoot()
	if err != nil {
		return err
	}

	start := time.Now()
	work, err := os.MkdirTemp("", "mutants-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)

	runner := testRunner{root: root, work: work, verbose: verbose}
	if bad := runner.runBaseline(todo, only == "" && (pkg == "" || filepath.Clean(pkg) == "legion")); bad > 0 {
		return fmt.Errorf("%d suites fail without any mutation; fix them first", bad)
	}

	bad := runner.runMutants(todo)
	fmt.Printf("%d mutants in %s\n", len(todo), time.Since(start).Round(time.Second))
	if len(bad) > 0 {
		return fmt.Errorf("surviving or invalid mutants:\n\t%s", strings.Join(bad, "\n\t"))
	}
	return nil
}

// moduleRoot returns the nearest directory at or above the working directory that contains go.mod.
func moduleRoot() (string, error) {
	dir, err := os.Getwd()
	for err == nil {
		if _, missing := os.Stat(filepath.Join(dir, "go.mod")); missing == nil {
			return dir, nil
		}
		parent := filepath.Dir(dir)
		if parent == dir {
			return "", fmt.Errorf("no go.mod above %s", dir)
		}
		dir = parent
	}
	return "", err
}

// testRunner runs tests with and without mutants.
type testRunner struct {
	root, work string
	verbose    bool
	mu         sync.Mutex // serializes output
}

// runBaseline runs every test that the mutants name on the unmodified tree, and returns the number of failed suites. If
// withSimulated is set, it also runs the rules that the lease simulation disables internally.
func (t *testRunner) runBaseline(todo []mutant, withSimulated bool) (bad int) {
	wanted := map[suite][]string{} // test names by package and flags
	for _, m := range todo {
		key := suite{pkg: m.killedBy.pkg, flags: m.killedBy.flags}
		wanted[key] = append(wanted[key], m.killedBy.tests()...)
	}

	if withSimulated {
		for _, rule := range simulatedRules() {
			wanted[suite{pkg: "./legion"}] = append(wanted[suite{pkg: "./legion"}], "TestSimulationFindsBrokenRules/"+strings.ReplaceAll(rule, " ", "_"))
		}
	}

	var mu sync.Mutex
	parallel(slices.Collect(maps.Keys(wanted)), func(s suite) {
		names := slices.Compact(slices.Sorted(slices.Values(wanted[s])))
		s.run = strings.Join(names, "|")
		r := t.test(s, "")
		problem := r.baselineProblem(names)
		if problem == "" {
			return
		}
		mu.Lock()
		bad++
		mu.Unlock()
		t.logf("FAIL  baseline, %s: %s\n%s", s.pkg, problem, r.tail(4000))
	})
	return bad
}

// runMutants runs the mutants in parallel and returns a description of each one that was not killed.
func (t *testRunner) runMutants(todo []mutant) (bad []string) {
	var mu sync.Mutex
	parallel(todo, func(m mutant) {
		problem := t.runMutant(m)
		if problem == "" {
			return
		}
		mu.Lock()
		bad = append(bad, m.rule+": "+problem)
		mu.Unlock()
	})
	slices.Sort(bad)
	return bad
}

// maxAttempts is how many runs a mutant must pass to count as survived. Some mutants cause a failure only when
// processes exit in a particular order.
const maxAttempts = 3

func (t *testRunner) runMutant(m mutant) (problem string) {
	overlay, err := m.overlay(t.root, t.work)
	if err != nil {
		t.logf("FAIL  %s: %v", m.rule, err)
		return err.Error()
	}

	r := t.test(m.killedBy, overlay)
	for try := 2; try <= maxAttempts && r.buildErr == nil && r.failed == nil; try++ {
		t.logf("      %s: survived; starting attempt %d", m.rule, try)
		r = t.test(m.killedBy, overlay)
	}

	problem = r.mutantProblem(m.killedBy)
	if problem == "" {
		t.logf("ok    %s: killed by %s in %s", m.rule, r.failed[0], r.took.Round(100*time.Millisecond))
		return ""
	}

	t.logf("FAIL  %s: %s\n%s", m.rule, problem, r.tail(3000))
	return problem
}

func (t *testRunner) logf(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	fmt.Printf(format+"\n", args...)
}

// workers returns how many tests run at once. Most tests use one CPU.
func workers() int { return max(runtime.GOMAXPROCS(0), 1) }
