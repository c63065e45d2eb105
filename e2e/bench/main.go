// Command bench measures cohort against other products in the same run and prints the ratios.
//
// Absolute numbers mostly reflect the machine. The two sides therefore alternate, each round yields one ratio, and the
// median is compared with the goal. A product that cannot be run is reported as missing, never as passed. The exit code
// is 1 if a goal is missed.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/internal/testservers"
)

func main() {
	rounds := flag.Int("rounds", 5, "number of rounds per comparison")
	duration := flag.Duration("duration", 2*time.Second, "duration of the load on each side per round")
	only := flag.String("only", "", "run only the comparisons that match this regular expression")
	flag.Parse()
	load, _ := os.ReadFile("/proc/loadavg") // informational only
	fmt.Printf("load average before: %s", load)
	missed := false
	for _, b := range []struct {
		name string
		run  func(rounds int, duration time.Duration) (ratios []float64, goal float64, err error)
	}{
		{"batched writes against one operation per raft entry, 1024 callers, bolt", benchBatching},
		{"committed increments, 3 nodes with TLS, against etcd 3.4 with peer TLS, 64 connections, bolt", func(r int, c time.Duration) ([]float64, float64, error) {
			return benchCommittedWrites(r, c, 64, false)
		}},
		{"the same on raft-wal", func(r int, c time.Duration) ([]float64, float64, error) { return benchCommittedWrites(r, c, 64, true) }},
		{"committed increments against etcd, 1024 connections, bolt (no goal)", func(r int, c time.Duration) ([]float64, float64, error) {
			return benchCommittedWrites(r, c, 1024, false)
		}},
		{"rate limit: refusals of one key against return:429, 3 nodes", benchRefusals},
		{"rate limit: admissions over 50,000 keys against cacheinc, 3 nodes", benchAdmissions},
		{"rate limit: 100 bytes against the memory per key at a million keys", benchLimitMemory},
		{"4 KiB file against nginx, 64 connections", benchThroughput(ourFile, nginxFile, 0.55)},
		{"4 KiB file against caddy, 64 connections", benchThroughput(ourFile, caddyFile, 1.6)},
		{"node-local counter and a 3-byte file, against uWSGI's cacheinc behind its http router", benchThroughput(ourCount, uwsgiCount, 4)},
		{"the same, in requests per second of server CPU time", benchCPUEfficiency(ourCount, uwsgiCount, 4)},
		{"the same, returning 200 without a file (no goal)", benchThroughput(ourCountOnly, uwsgiCountOnly, 0)},
		{"machine limit: nginx returning 200 without a counter, against the same uWSGI (no goal)", benchThroughput(nginxPlain, uwsgiCountOnly, 0)},
		{"cached login against bcrypt of cost 10", benchCachedLogin},
		{"RADIUS logins against uWSGI's router_radius", benchLogins(radiusAction, testservers.FreeRADIUS, "router_radius")},
		{"LDAP logins against uWSGI's ldap plugin", benchLogins(ldapAction, testservers.OpenLDAP, "ldap")},
		{"WebDAV listing of 1,000 files against Apache mod_dav", benchListing(1000, 1/1.2)},
		{"WebDAV listing of 20,000 files against Apache mod_dav", benchListing(20_000, 1)},
		{"WebDAV PUT of 1 GiB against copying from a connection to a file", benchUpload},
		{"ten non-matching rules against no rules", benchThroughput(ourTenRules, ourPlain, 0.95)},
	} {
		if wanted, err := regexp.MatchString(*only, b.name); err != nil || !wanted {
			continue
		}
		fmt.Printf("\n%s\n", b.name)
		ratios, goal, err := b.run(*rounds, *duration)
		if err != nil {
			fmt.Printf("  MISSING: %v\n", err)
			missed = true
			continue
		}
		slices.Sort(ratios)
		median := ratios[len(ratios)/2]
		verdict := "reported"
		if goal > 0 {
			verdict = "reached"
			if median < goal {
				verdict, missed = "MISSED", true
			}
		}
		fmt.Printf("  ratio: median %.2f (%.2f to %.2f of %d rounds), goal %.2f: %s\n", median, ratios[0], ratios[len(ratios)-1], len(ratios), goal, verdict)
	}
	if missed {
		os.Exit(1)
	}
}

// benchBatching runs the cachefsm benchmark that compares batched and unbatched writes over real files and TCP.
func benchBatching(rounds int, _ time.Duration) ([]float64, float64, error) {
	var ratios []float64
	for range rounds {
		cmd := exec.Command("go", "test", "-run", "^$", "-bench", "^BenchmarkPackedOverSingle$", "-benchtime", "3x", "./cachefsm")
		cmd.Dir = "../.."
		out, err := cmd.CombinedOutput()
		if err != nil {
			return nil, 0, fmt.Errorf("%w: %s", err, out)
		}
		m := regexp.MustCompile(`([\d.]+) packed/single`).FindSubmatch(out)
		if m == nil {
			return nil, 0, fmt.Errorf("no ratio in:\n%s", out)
		}
		ratio, err := strconv.ParseFloat(string(m[1]), 64)
		if err != nil {
			return nil, 0, err
		}
		fmt.Printf("  %s\n", regexp.MustCompile(`(?m)^BenchmarkPacked.*$`).Find(out))
		ratios = append(ratios, ratio)
	}
	return ratios, 10, nil
}

// benchCommittedWrites alternately loads three cohort nodes and three etcd nodes from n connections, each with one
// operation in flight.
func benchCommittedWrites(rounds int, duration time.Duration, n int, wal bool) ([]float64, float64, error) {
	dir, err := os.MkdirTemp("", "cohort-bench-")
	if err != nil {
		return nil, 0, err
	}
	defer os.RemoveAll(dir)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	ours, err := startCohort(ctx, dir, wal)
	if err != nil {
		return nil, 0, err
	}
	defer ours.stop()
	if err := ours.connect(ctx, n); err != nil {
		return nil, 0, err
	}
	peer, err := startEtcd(ctx, dir)
	if err != nil {
		return nil, 0, err
	}
	defer peer.stop()
	if err := peer.connect(ctx, n); err != nil {
		return nil, 0, err
	}
	keys := make([]string, 1000)
	for i := range keys {
		keys[i] = fmt.Sprintf("key-%04d", i)
	}
	goal := map[string]float64{"64 false": 1.5, "64 true": 1.5}[fmt.Sprintf("%d %t", n, wal)]
	var ratios []float64
	for range rounds {
		a := runLoad(ctx, duration, n, keys, ours.inc)
		b := runLoad(ctx, duration, n, keys, peer.put)
		fmt.Printf("  cohort %s | etcd %s\n", a, b)
		if a.failed+b.failed > 0 {
			return nil, 0, fmt.Errorf("failed operations: %d on cohort, %d on etcd", a.failed, b.failed)
		}
		ratios = append(ratios, a.rate/b.rate)
	}
	return ratios, goal, nil
}

// loadResult holds the throughput, latency and failure count of one measurement.
type loadResult struct {
	rate     float64 // operations per second
	p50, p99 time.Duration
	failed   int64
}

func (f loadResult) String() string {
	return fmt.Sprintf("%.0f/s p50 %.1f ms p99 %.1f ms", f.rate, ms(f.p50), ms(f.p99))
}

func ms(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// runLoad runs n concurrent callers, each calling do in a loop for the given duration.
func runLoad(ctx context.Context, duration time.Duration, n int, keys []string, do func(ctx context.Context, caller int, key string) error) loadResult {
	ctx, cancel := context.WithTimeout(ctx, duration+10*time.Second)
	defer cancel()
	var failed atomic.Int64
	took := make([][]time.Duration, n)
	started := time.Now()
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			for k := i; time.Since(started) < duration; k++ {
				at := time.Now()
				if err := do(ctx, i, keys[k%len(keys)]); err != nil {
					if failed.Add(1) == 1 {
						fmt.Println("  first failure:", strings.TrimSpace(err.Error()))
					}
					continue
				}
				took[i] = append(took[i], time.Since(at))
			}
		})
	}
	wg.Wait()
	lasted := time.Since(started)
	all := slices.Concat(took...)
	slices.Sort(all)
	if len(all) == 0 {
		return loadResult{failed: failed.Load()}
	}
	return loadResult{
		rate: float64(len(all)) / lasted.Seconds(), p50: all[len(all)/2], p99: all[len(all)*99/100], failed: failed.Load(),
	}
}
