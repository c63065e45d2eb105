// Mutants shows that the tests notice: it takes away one rule after the other and looks that the tests named for it
// fail. The tree stays as it is; the compiler is shown a changed copy of a file in its place (go build -overlay).
//
//	go run ./e2e/mutants [-pkg DIR] [-run REGEXP] [-list] [-v]
//
// The same tests must pass without a change. A mutant that survives, that does not build, or whose line is not there
// any more is an error: tests that cannot fail, and mutants that change nothing, prove nothing.
package main

import (
	"errors"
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
	list := flag.Bool("list", false, "print the mutants and the tests that must notice them")
	verbose := flag.Bool("v", false, "print what the tests say")
	flag.Parse()
	if err := run(*only, *pkg, *list, *verbose); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

func run(only, pkg string, list, verbose bool) error {
	chosen, err := regexp.Compile(only)
	if err != nil {
		return err
	}
	todo := slices.DeleteFunc(mutants(), func(m mutant) bool { return !chosen.MatchString(m.rule) || !m.changes(pkg) })
	if len(todo) == 0 {
		return errors.New("no mutant matches -pkg and -run")
	}
	if list {
		for _, m := range todo {
			fmt.Printf("%-90s %s\n", m.rule, m.noticed)
		}
		return nil
	}
	root, err := moduleRoot()
	if err != nil {
		return err
	}
	began := time.Now()
	work, err := os.MkdirTemp("", "mutants-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	bench := bench{root: root, work: work, verbose: verbose}
	if bad := bench.unchanged(todo, only == "" && (pkg == "" || filepath.Clean(pkg) == "legion")); bad > 0 {
		return fmt.Errorf("%d suites do not pass on the tree as it is; what they say of mutants would mean nothing", bad)
	}
	bad := bench.all(todo)
	fmt.Printf("%d mutants in %s\n", len(todo), time.Since(began).Round(time.Second))
	if len(bad) > 0 {
		return fmt.Errorf("not noticed, or not as they should be:\n\t%s", strings.Join(bad, "\n\t"))
	}
	return nil
}

// moduleRoot is the directory of go.mod, from wherever this is run.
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

// bench runs tests with and without mutants.
type bench struct {
	root, work string
	verbose    bool
	mu         sync.Mutex // of the output
}

// unchanged runs every test that mutants name, and the rules that the lease's simulation takes away by itself, on
// the tree as it is. It answers how many suites failed.
func (b *bench) unchanged(todo []mutant, switches bool) (bad int) {
	wanted := map[suite][]string{} // without names: the names
	for _, m := range todo {
		key := suite{pkg: m.noticed.pkg, flags: m.noticed.flags}
		wanted[key] = append(wanted[key], m.noticed.tests()...)
	}
	if switches {
		for _, rule := range simulated() {
			wanted[suite{pkg: "./legion"}] = append(wanted[suite{pkg: "./legion"}], "TestSimulationFindsBrokenRules/"+strings.ReplaceAll(rule, " ", "_"))
		}
	}
	var mu sync.Mutex
	parallel(slices.Collect(maps.Keys(wanted)), func(s suite) {
		names := slices.Compact(slices.Sorted(slices.Values(wanted[s])))
		s.run = strings.Join(names, "|")
		r := b.test(s, "")
		problem := r.unsound(names)
		if problem == "" {
			return
		}
		mu.Lock()
		bad++
		mu.Unlock()
		b.say("FAIL  unchanged, %s: %s\n%s", s.pkg, problem, r.tail(4000))
	})
	return bad
}

// all tries each mutant and answers what is wrong with whom.
func (b *bench) all(todo []mutant) (bad []string) {
	var mu sync.Mutex
	parallel(todo, func(m mutant) {
		problem := b.one(m)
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

// tries is how often a mutant has to survive. Some only do harm when processes die in one order and not in the other.
const tries = 3

func (b *bench) one(m mutant) (problem string) {
	overlay, err := m.overlay(b.root, b.work)
	if err != nil {
		b.say("FAIL  %s: %v", m.rule, err)
		return err.Error()
	}
	r := b.test(m.noticed, overlay)
	for try := 2; try <= tries && r.built == nil && r.failed == nil; try++ {
		b.say("      %s: survived once more; try %d", m.rule, try)
		r = b.test(m.noticed, overlay)
	}
	switch {
	case r.built != nil:
		problem = fmt.Sprintf("it does not build: %v", r.built)
	case r.failed == nil:
		problem = "it survived " + m.noticed.String()
	default:
		b.say("ok    %s: noticed by %s in %s", m.rule, r.failed[0], r.took.Round(100*time.Millisecond))
		return ""
	}
	b.say("FAIL  %s: %s\n%s", m.rule, problem, r.tail(3000))
	return problem
}

func (b *bench) say(format string, args ...any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	fmt.Printf(format+"\n", args...)
}

// workers is how many tests run at once: most of them use one processor.
func workers() int { return max(runtime.GOMAXPROCS(0), 1) }
