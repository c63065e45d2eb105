//go:build simulation

package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
	"github.com/cohortd/cohort/legion/lock"
)

// roleLayout assigns the roles to machines by number. The last machine is lord, and every machine holds a lock.
type roleLayout struct {
	voters, controlLeader, cacheLeader int
	targets                            []int // one machine for each distinct role
}

var roleLayouts = []roleLayout{
	{3, 1, 1, []int{1, 2, 3}},
	{3, 1, 2, []int{1, 2, 3}},
	{3, 1, 3, []int{1, 2, 3}},
	{3, 3, 3, []int{1, 3}},
	{5, 1, 2, []int{1, 2, 3, 5}},
}

// singleFault is a fault of one machine, of one link, or of the storage that all machines share.
type singleFault struct {
	name   string
	faulty int // the machine of which nothing is expected, or 0
	inject func(w *simCluster)
}

func (l roleLayout) faults() (faults []singleFault) {
	for _, i := range l.targets {
		for name, inject := range map[string]func(*simMachine){
			"kill":        (*simMachine).kill,
			"crash":       (*simMachine).crash,
			"pause":       func(b *simMachine) { b.pause(); b.w.net.Isolate(b.name) },
			"isolate":     func(b *simMachine) { b.w.net.Isolate(b.name) },
			"stall":       (*simMachine).stallDisk,
			"short-stall": func(b *simMachine) { b.stallDisk(); time.AfterFunc(6*time.Second, b.resumeDisk) },
			"slow-disk":   func(b *simMachine) { b.disk.setLatency(600 * time.Millisecond) },
			"failed-disk": func(b *simMachine) { b.disk.failed.Store(true) },
		} {
			faults = append(faults, singleFault{fmt.Sprintf("%s-n%d", name, i), i, func(w *simCluster) { inject(w.machine(i)) }})
		}

		from := fmt.Sprint("n", i)
		faults = append(faults, singleFault{"forget-" + from, 0, func(w *simCluster) { w.net.Forget(from) }})
		for _, j := range l.targets {
			to := fmt.Sprint("n", j)
			if i != j {
				faults = append(faults, singleFault{"one-way-" + from + "-" + to, 0, func(w *simCluster) { w.net.CutOneWay(from, to) }})
			}
			if i < j {
				faults = append(faults, singleFault{"cut-" + from + "-" + to, 0, func(w *simCluster) { w.net.Cut(from, to) }})
			}
		}
	}

	return append(faults, singleFault{"all-disks-stall", 0, func(w *simCluster) { w.stallAllDisks(2500 * time.Millisecond) }})
}

// While one node or link is faulty, the singletons on the other nodes keep running, and those nodes decide requests.
func TestSingleFaultSparesHealthyNodes(t *testing.T) {
	for _, layout := range roleLayouts {
		for _, fault := range layout.faults() {
			name := fmt.Sprintf("voters=%d,control=n%d,cache=n%d/%s", layout.voters, layout.controlLeader, layout.cacheLeader, fault.name)
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				for seed := range uint64(*singleFaultSeeds) {
					t.Run(fmt.Sprint(seed), func(t *testing.T) {
						runSim(t, func(w *simCluster) { w.runSingleFault(layout, fault, seed) })
					})
				}
			})
		}
	}
}

func (c *simCluster) runSingleFault(layout roleLayout, fault singleFault, seed uint64) {
	c.net.Seed(seed)
	c.expect = layout.voters
	c.legion.Quorum = layout.voters/2 + 1
	c.legion.QuorumIsDefault = true
	c.legion.NoPreempt = true
	c.rules = withLimits("name=a,rate=1000/m,allowance=off,unavailable=closed")
	all := c.startReady(layout.voters, func(b *simMachine) { b.disk.setLatency(2 * time.Millisecond) })
	lord := all[len(all)-1]
	epoch := lord.epoch()

	var healthy []*simMachine
	holders := map[*simMachine]*lockUser{}
	for i, b := range all {
		if i+1 != fault.faulty {
			healthy = append(healthy, b)
			holders[b] = (&lockUsers{w: c, name: "job-" + b.name}).hold(b, b.name, lock.Options{})
		}
	}
	defer c.sendSteadyRequests(healthy)()

	c.makeLeader("cache", c.machine(layout.cacheLeader))
	c.makeLeader("control", c.machine(layout.controlLeader))
	time.Sleep(between(rand.New(rand.NewPCG(seed, 0)), time.Second, 2*time.Second))
	fault.inject(c)
	start := time.Now()
	if fault.faulty != 0 {
		defer c.machine(fault.faulty).kill()
	}

	var settled string
	for time.Since(start) < 22*time.Second {
		time.Sleep(250 * time.Millisecond)
		for _, b := range healthy {
			if !holders[b].running() || (b == lord && (!b.isLord() || b.epoch() != epoch)) {
				c.t.Fatalf("%v after the fault: a singleton on %s has stopped\n%s", time.Since(start), b.name, c.state())
			}
		}

		if time.Since(start) < 15*time.Second {
			settled = leaderships(healthy)
			continue
		}

		if now := leaderships(healthy); now != settled {
			c.t.Fatalf("%v after the fault: the leadership moved from\n%sto\n%s", time.Since(start), settled, now)
		}
		for _, b := range healthy {
			sent := time.Now()
			if status := b.get("/a/probe"); status != http.StatusOK || time.Since(sent) > time.Second {
				c.t.Fatalf("%v after the fault: %s responded %d after %v\n%s", sent.Sub(start), b.name, status, time.Since(sent), c.state())
			}
		}
	}
}

// sendSteadyRequests sends two requests per second to each machine, until stop is called.
func (c *simCluster) sendSteadyRequests(to []*simMachine) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var clients sync.WaitGroup
	for _, b := range to {
		clients.Go(func() {
			for clock.Sleep(ctx, 500*time.Millisecond) {
				b.get("/a/steady")
			}
		})
	}

	return func() {
		cancel()
		clients.Wait()
	}
}

// leaderships describes the leader and the term of both groups, as each machine knows them.
func leaderships(machines []*simMachine) (text string) {
	for _, b := range machines {
		n := b.running()
		control := n.control.Signals()
		cache := n.cache.Signals()
		text += fmt.Sprintf("%s: control %s in %d, cache %s in %d\n",
			b.name, n.host.Name(control.Leader), control.Term, n.host.Name(cache.Leader), cache.Term)
	}
	return text
}
