package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cohortd/cohort/api"
)

var gatewaysRow = row{
	id: "gateways/leader", title: "3 voters and 27 clients, idle CPU time of the busiest voter", unit: "% of a core", lowerIsBetter: true,
	cohort:  leaderCost(27),
	others:  []side{{"no clients", leaderCost(0)}, {"9 clients", leaderCost(9)}},
	restart: true, noWarmUp: true,
}

// leaderCost measures the idle CPU time of the busiest of three voters, which have a legion. It also prints that voter's traffic,
// and what a committed decision costs the leader of the cache group beyond its idle use. That difference is meaningless if the
// nodes saturate the machine, so their total CPU time is printed too.
func leaderCost(clients int) setup {
	const (
		perSecond = 50 // so low that decisions rarely share a log entry
		rate      = 10 // per minute; too low for an allowance
	)

	return func(e *env) (measureFunc, error) {
		c, err := startCohort(e, 3, append(limitRules(rate, "m"), "legion = web 100")...)
		if err != nil {
			return nil, err
		}
		targets, err := c.startClients(clients, limitRules(rate, "m"))

		return func(d time.Duration) (float64, error) {
			e.sleep(2 * d) // until the gossip about the joins has ended
			leader, err := c.leader(e.ctx)
			if err != nil {
				return 0, err
			}
			if clients == 0 {
				targets = slices.Delete(slices.Clone(c.http), leader, leader+1)
			}

			idle, err := c.nodeUse(3 * d)
			if err != nil {
				return 0, err
			}

			var busy []resourceUse
			key := func() string { return fmt.Sprint("key-", rand.Uint64()) }
			exchanges, err := openLoop(e, targets, perSecond, key, func() (err error) {
				busy, err = c.nodeUse(3 * d)
				return err
			})
			if err != nil {
				return 0, err
			}
			if slices.ContainsFunc(exchanges, func(x *exchange) bool { return x.status != http.StatusOK }) {
				return 0, errors.New("a request was not admitted")
			}
			if now, err := c.leader(e.ctx); err != nil || now != leader {
				return 0, errors.Join(errors.New("the leader has changed"), err)
			}

			var idleTotal, busyTotal float64
			for i := range idle {
				idleTotal += idle[i].cores
				busyTotal += busy[i].cores
			}

			var most resourceUse
			for _, u := range idle[:len(c.names)] {
				most = resourceUse{cores: max(most.cores, u.cores), bytes: max(most.bytes, u.bytes), conns: max(most.conns, u.conns)}
			}
			micros := (busy[leader].cores - idle[leader].cores) / perSecond * 1e6
			bytes := (busy[leader].bytes - idle[leader].bytes) / perSecond
			fmt.Fprintf(os.Stderr, "%d clients: idle %.1f %% of a core, %.1f KB/s, %d connections; per decision %.0f µs, %.0f bytes; "+
				"all nodes use %.2f cores when idle and %.2f under load\n",
				clients, 100*most.cores, most.bytes/1e3, most.conns, micros, bytes, idleTotal, busyTotal)
			return 100 * most.cores, nil
		}, err
	}
}

// startClients adds n clients with the given configuration lines. It returns their HTTP addresses once each admits a request.
func (c *cohortCluster) startClients(n int, lines []string) (addrs []string, err error) {
	e := c.env
	for i := range n {
		addrs = append(addrs, freeAddr())
		config := fmt.Sprintf("[cohort]\nnode = g%d\ndata = DIR/g%[1]d\ndisable-logging = true\nhttp-socket = %s\n", i, addrs[i])
		config += fmt.Sprintf("cluster-role = client\ncluster = %s\ncluster-join = %s\ncluster-secret = %s\n",
			freeAddr(), strings.Join(c.addrs, ","), benchSecret)

		// The voters get the CPU first, as they would on machines of their own.
		if err := e.startWithConfig(config+strings.Join(lines, "\n"), "nice", "-n", "5", e.binary, "run"); err != nil {
			return nil, err
		}

		// One client starts at a time, because each derives its keys, which is deliberately slow.
		err := e.await(func(ctx context.Context) error {
			return expectStatus(ctx, addrs[i], keyHeader, addrs[i], http.StatusOK)
		})
		if err != nil {
			return nil, err
		}
	}

	return addrs, e.await(func(ctx context.Context) error {
		s, err := c.api(0).Status(ctx)
		if err == nil && slices.ContainsFunc(s.RaftGroups, func(g api.RaftGroup) bool { return len(g.NonVoters) != n }) {
			return fmt.Errorf("the raft groups are %+v, want %d clients in each", s.RaftGroups, n)
		}
		return err
	})
}

// resourceUse is what one node uses during a period.
type resourceUse struct {
	cores float64 // CPU seconds per second
	bytes float64 // TCP payload per second, in both directions
	conns int     // TCP connections at the end
}

// nodeUse measures each node for the time d. The voters come first.
func (c *cohortCluster) nodeUse(d time.Duration) ([]resourceUse, error) {
	type counters struct {
		at    time.Time
		cpu   float64
		bytes map[string]float64
	}
	read := func() (all []counters, err error) {
		sockets, err := exec.CommandContext(c.env.ctx, "ss", "-HOtinp", "state", "established").Output()
		if err != nil {
			return nil, fmt.Errorf("run ss: %w", err)
		}
		for _, p := range c.env.procs {
			cpu, err := cpuSeconds(p)
			if err != nil {
				return nil, err
			}
			all = append(all, counters{time.Now(), cpu, bytesByConnection(string(sockets), p.Process.Pid)})
		}
		return all, nil
	}

	first, err1 := read()
	c.env.sleep(d)
	last, err2 := read()
	if err := errors.Join(err1, err2); err != nil {
		return nil, err
	}

	var uses []resourceUse
	for i := range last {
		seconds := last[i].at.Sub(first[i].at).Seconds()
		u := resourceUse{cores: (last[i].cpu - first[i].cpu) / seconds, conns: len(last[i].bytes)}
		for conn, n := range last[i].bytes {
			u.bytes += (n - first[i].bytes[conn]) / seconds
		}
		uses = append(uses, u)
	}
	return uses, nil
}

var transferredBytes = regexp.MustCompile(`bytes_(?:sent|received):(\d+)`)

// bytesByConnection returns the bytes that each connection of a process has transferred, given the output of ss.
func bytesByConnection(sockets string, pid int) map[string]float64 {
	bytes := map[string]float64{}
	for line := range strings.Lines(sockets) {
		if !strings.Contains(line, fmt.Sprintf("pid=%d,", pid)) {
			continue
		}
		conn := strings.Join(strings.Fields(line)[2:4], " ") // the local and the remote address
		for _, m := range transferredBytes.FindAllStringSubmatch(line, -1) {
			n, _ := strconv.ParseFloat(m[1], 64) // the pattern admits only digits
			bytes[conn] += n
		}
	}
	return bytes
}
