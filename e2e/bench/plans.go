package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"time"
)

const (
	manyAssignments = 1_000_000
	snapshotDelay   = 12 * time.Second // raft checks every 5 to 10 s whether a snapshot is due
)

// paidPlan is the plan that requests select in a limit of 1000/m.
const paidPlan = "limit-plan = bench name=pro,rate=10000/m"

// paidLimiter is three nodes whose requests all select paidPlan.
var paidLimiter = cohortGateway(3,
	"limit = name=bench,key=${HTTP_X_KEY},rate=1000/m,unavailable=closed,plan=${PLAN}",
	paidPlan,
	"route-run = addvar:PLAN=pro",
	"route-run = limit:bench",
	"route-run = return:200",
)

// startWithPlans starts the three nodes of cohortLimiter with two plans, and writes the file for importKeys. It assigns
// n keys that consist of prefix and a number from 1. Labels have about 40 bytes.
func startWithPlans(e *env, prefix string, n int) (*cohortCluster, error) {
	plans := []string{"pro", "enterprise"}
	var file bytes.Buffer
	for i := 1; i <= n; i++ {
		fmt.Fprintf(&file, "%s%d,%s,Customer %[2]d <billing@c%[2]d.example>\n", prefix, i, plans[i%len(plans)])
	}

	if err := os.WriteFile(e.path("keys.csv"), file.Bytes(), 0o600); err != nil {
		return nil, err
	}

	lines := limitRules(coldLimit, "m")
	for i, name := range plans {
		lines = append(lines, fmt.Sprintf("limit-plan = bench name=%s,rate=%d/m", name, (i+2)*coldLimit))
	}
	return startCohort(e, 3, lines...)
}

// command runs a cohort command against the first node.
func (c *cohortCluster) command(args ...string) error {
	out, err := exec.CommandContext(c.env.ctx, c.env.binary, append(args, "--data", c.env.path(c.names[0]))...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("cohort %s: %w: %s", args[0], err, out)
	}
	return nil
}

// importKeys imports the file of startWithPlans, and waits until every node has its n assignments.
func (c *cohortCluster) importKeys(n int) error {
	if err := c.command("limit", "import", "bench", c.env.path("keys.csv")); err != nil {
		return err
	}
	return c.awaitAssignments(n)
}

func (c *cohortCluster) awaitAssignments(n int) error {
	return c.env.await(func(ctx context.Context) error {
		for i, name := range c.names {
			limits, err := c.api(i).Limits(ctx)
			if err != nil {
				return err
			}
			if plans := limits[0].Plans; plans[0].Keys+plans[1].Keys != n {
				return fmt.Errorf("node %s has the plans %+v, want %d keys", name, plans, n)
			}
		}
		return c.ready(ctx)
	})
}

// cohortWithAssignments is cohortLimiter with manyAssignments. With the prefix "key-", they include all keys of an
// httpLoad.
func cohortWithAssignments(prefix string) server {
	return func(e *env) ([]string, error) {
		c, err := startWithPlans(e, prefix, manyAssignments)
		if err != nil {
			return nil, err
		}
		err = c.importKeys(manyAssignments)
		e.sleep(snapshotDelay)
		return c.http, err
	}
}

// importTime measures the seconds until all nodes have n new assignments.
func importTime(n int) setup {
	return func(e *env) (measureFunc, error) {
		c, err := startWithPlans(e, "key-", n)
		return func(time.Duration) (float64, error) {
			started := time.Now()
			err := c.importKeys(n)
			return time.Since(started).Seconds(), err
		}, err
	}
}

// An interruption makes the first node of a cluster load its state again.
type interruption func(c *cohortCluster) error

// measure interrupts the node once it is idle, and returns the seconds until it has manyAssignments again.
func (i interruption) measure(c *cohortCluster) (float64, error) {
	c.env.sleep(snapshotDelay)
	started := time.Now()
	err := errors.Join(i(c), c.awaitAssignments(manyAssignments))
	return time.Since(started).Seconds(), err
}

func upgradeNode(c *cohortCluster) error { return c.command("upgrade") }

func restartNode(c *cohortCluster) error {
	e, old := c.env, c.env.procs[0]
	kill(old)
	if err := e.start(exec.Command(old.Path, old.Args[1:]...)); err != nil {
		return err
	}
	last := len(e.procs) - 1
	e.procs[0], e.procs = e.procs[last], e.procs[:last]
	return nil
}

// recoveryTime measures the seconds from an interruption until the node has manyAssignments again.
func recoveryTime(interrupt interruption) setup {
	return func(e *env) (measureFunc, error) {
		c, err := startWithPlans(e, "key-", manyAssignments)
		if err != nil {
			return nil, err
		}
		return func(time.Duration) (float64, error) { return interrupt.measure(c) }, c.importKeys(manyAssignments)
	}
}

// assignmentMemory measures the resident MB that manyAssignments add to a node, before it releases any garbage. Without an
// interruption, that is the largest node directly after the import. Otherwise it is the interrupted node.
func assignmentMemory(interrupt interruption) setup {
	return func(e *env) (measureFunc, error) {
		c, err := startWithPlans(e, "key-", manyAssignments)
		if err != nil {
			return nil, err
		}

		empty, err := residentMB(e.procs)
		return func(time.Duration) (float64, error) {
			if err := c.importKeys(manyAssignments); err != nil {
				return 0, err
			}
			measured := e.procs
			if interrupt != nil {
				if _, err := interrupt.measure(c); err != nil {
					return 0, err
				}
				measured = e.procs[:1]
			}
			full, err := residentMB(measured)
			return slices.Max(full) - slices.Min(empty), err
		}, err
	}
}

// residentMB returns the resident memory of each process.
func residentMB(procs []*exec.Cmd) (sizes []float64, err error) {
	for _, cmd := range procs {
		kib, procErr := procValue(cmd.Process.Pid, "status", `VmRSS:\s+(\d+) kB`)
		sizes, err = append(sizes, kib*1024/1e6), errors.Join(err, procErr)
	}
	return sizes, err
}
