// Simulation harness: the faults of the random fault schedules.

package node

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/config"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// fault is one fault of a schedule. Unless it is over once it has been injected, it sets repair or partition.
type fault struct {
	*faultSchedule
	name     string
	rng      *rand.Rand
	target   *simMachine // running and not paused
	duration time.Duration
	end      time.Duration
	skipped  bool

	partition func() // cuts the fault's links again after another fault has healed the network
	repair    func()
}

type faultKind struct {
	name      string
	inject    func(*fault)
	losesDisk bool   // the cluster tolerates the loss of one disk at a time, so the fault starts from a healthy cluster
	role      string // of the target: "voter", "client", or "" for either
}

var faultKinds = []faultKind{
	{name: "kill", inject: (*fault).kill},
	{name: "kill all", inject: (*fault).killAll},
	{name: "crash", inject: (*fault).crash},
	{name: "stop", inject: (*fault).stop},
	{name: "pause", inject: (*fault).pause},
	{name: "partition", inject: (*fault).partitionBothWays},
	{name: "one-way partition", inject: (*fault).partitionOneWay},
	{name: "delay", inject: (*fault).delay},
	{name: "lost announcements", inject: (*fault).loseAnnouncements},
	{name: "slow disk", inject: (*fault).slowDisk},
	{name: "stalled replica", inject: (*fault).stallReplica},
	{name: "clock rate", inject: (*fault).changeClockRates},
	{name: "leader transfer", inject: (*fault).transferLeadership, role: "voter"},
	{name: "reload", inject: (*fault).reload},
	{name: "swap", inject: (*fault).swap},
	{name: "upgrade", inject: (*fault).upgrade},
	{name: "drain", inject: (*fault).drain},
	{name: "leave", inject: (*fault).leave, role: "voter"},
	{name: "forget", inject: (*fault).forget, losesDisk: true, role: "voter"},
	{name: "lost disk", inject: (*fault).damageDisk, losesDisk: true, role: "voter"},
	{name: "client joins", inject: (*fault).joinClient},
	{name: "client is replaced", inject: (*fault).replaceClient, role: "client"},
	{name: "client is removed", inject: (*fault).removeClient, role: "client"},
}

func faultsNamed(names ...string) []faultKind {
	return slices.DeleteFunc(slices.Clone(faultKinds), func(k faultKind) bool { return !slices.Contains(names, k.name) })
}

// pickTarget prefers the lord or a raft leader. It returns nil if all nodes with the cluster role are down or paused.
func (f *fault) pickTarget(clusterRole string) (target *simMachine) {
	role := oneOf(f.rng, "lord", "control", "cache", "any", "any")
	for _, b := range f.shuffled() {
		n := b.responsive()
		if n == nil || (clusterRole != "" && b.cfg.Cluster.Client != (clusterRole == "client")) {
			continue
		}
		g := raftGroups(n)[role]
		if (role == "lord" && b.isLord()) || (g != nil && g.Leader() == b.id) {
			return b
		}
		target = b
	}
	return target
}

// shuffled returns the machines other than the target, in random order.
func (f *fault) shuffled() []*simMachine {
	all := slices.DeleteFunc(slices.Clone(f.machines()), func(b *simMachine) bool { return b == f.target })
	f.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// skip records that the fault did not occur.
func (f *fault) skip(reason any) {
	f.logf("%s is refused: %v", f.name, reason)
	f.skipped = true
}

// restart starts the target, sometimes on a new address.
func (f *fault) restart() {
	if f.rng.IntN(4) == 0 {
		f.addresses++
		f.target.unplug()
		f.target.ip = fmt.Sprintf("10.1.0.%d", f.addresses)
		f.logf("%s moves to %s", f.target.name, f.target.ip)
	}
	f.target.start()
}

func (f *fault) kill() {
	f.target.kill()
	f.repair = f.restart
}

func (f *fault) killAll() {
	killed := f.live()
	for _, b := range killed {
		b.kill()
	}
	time.Sleep(between(f.rng, 0, time.Second))
	for _, b := range killed {
		b.start()
	}
}

// crash often hits during a write. A leader has then replicated an entry that its own log lacks.
func (f *fault) crash() {
	lost := f.target.disk.lostWrites.Load()
	f.target.stallDisk()
	time.Sleep(between(f.rng, 0, 300*time.Millisecond))
	f.target.crash()
	synctest.Wait()
	if f.target.disk.lostWrites.Load() > lost {
		f.total.add("event: write lost in a crash")
	}

	f.partition = func() { f.net.Isolate(f.target.name) }
	f.repair = f.restart
}

func (f *fault) stop() {
	f.target.stop()
	f.repair = f.restart
}

// pause first blocks only the goroutines that read the clock, so that replies arrive while a decision is pending. A longer
// pause also stops the node's traffic, as SIGSTOP does.
func (f *fault) pause() {
	f.target.pause()
	time.Sleep(between(f.rng, 0, 4*time.Second))
	if f.rng.IntN(3) == 0 {
		f.target.resume()
		return
	}

	f.partition = func() { f.net.Isolate(f.target.name) }
	f.partition()
	f.repair = f.target.resume
}

// partitionBothWays isolates the target, alone or with a minority, or cuts only one of its links.
func (f *fault) partitionBothWays() {
	others := f.shuffled()
	companions := f.rng.IntN(len(others) / 2)
	inside := append([]*simMachine{f.target}, others[:companions]...)
	outside := oneOf(f.rng, others[companions:], others[companions:], others[len(others)-1:])
	f.cutLinks(inside, outside, f.net.Cut)
}

func (f *fault) partitionOneWay() {
	others := f.shuffled()
	from := []*simMachine{f.target}
	to := oneOf(f.rng, others, others[:1])
	if f.rng.IntN(2) == 0 {
		from, to = to, from
	}
	f.cutLinks(from, to, f.net.CutOneWay)
}

func (f *fault) cutLinks(from, to []*simMachine, cut func(from, to string)) {
	var links [][2]string
	for _, a := range from {
		for _, b := range to {
			links = append(links, [2]string{a.name, b.name})
		}
	}
	f.logf("cut links: %v", links)

	f.partition = func() {
		for _, link := range links {
			cut(link[0], link[1])
		}
	}
	f.partition()
}

func (f *fault) delay() {
	f.net.Loss(0.3 * f.rng.Float64())
	f.net.Delay(time.Millisecond, oneOf(f.rng, 20*time.Millisecond, 150*time.Millisecond))
	f.repair = f.setNormalDelay
}

func (f *fault) loseAnnouncements() {
	f.dropAnnouncements(true)
	f.repair = func() { f.dropAnnouncements(false) }
}

func (f *fault) slowDisk() {
	f.target.disk.setLatency(between(f.rng, 10*time.Millisecond, 400*time.Millisecond))
	f.repair = func() { f.target.disk.setLatency(0) }
}

// stallReplica stalls a disk. The operations of a follower are still committed and answered, but it does not apply them.
func (f *fault) stallReplica() {
	f.target.stallDisk()
	f.repair = f.target.resumeDisk
}

func (f *fault) changeClockRates() {
	for _, b := range f.machines() {
		b.clock.SetRate(oneOf(f.rng, 0.99, 1.01, 0.99+0.02*f.rng.Float64()))
	}
}

// wrongClock names the fault of setWrongClock. It is not in faultKinds, because it lasts through all other faults.
const wrongClock = "wrong wall clock"

// setWrongClock gives one machine a wrong date in half of the schedules with a quota, until correct is called. Only quotas
// use the simulated wall clock.
func (s *faultSchedule) setWrongClock(rng *rand.Rand) (correct func()) {
	if !s.hasQuota || rng.IntN(2) == 0 {
		return func() {}
	}

	// The clock of a voter is never behind, because voters that start together and disagree use the earlier clock.
	b := oneOf(rng, s.machines()...)
	step := oneOf(rng, oneDay, 40*oneDay)
	if b.cfg.Cluster.Client {
		step = oneOf(rng, step, -step)
	}
	s.logf("%s: %s, by %v", wrongClock, b.name, step)
	s.total.add("fault: " + wrongClock)

	// The clock is right around midnight. A node with a wrong clock only estimates that instant, and the checkers are exact.
	ctx, cancel := context.WithCancel(s.t.Context())
	s.clients.Go(func() {
		defer b.wall.Store(0)
		for clock.Sleep(ctx, 500*time.Millisecond) {
			if (s.now() - s.midnight).Abs() < 3*time.Second {
				b.wall.Store(0)
			} else {
				b.wall.Store(int64(step))
			}
		}
	})
	return cancel
}

func (f *fault) transferLeadership() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	group := oneOf(f.rng, "control", "cache")
	for b, n := range f.responsiveNodes() {
		g := raftGroups(n)[group]
		if g.Leader() == b.id && b != f.target && g.TransferTo(ctx, f.target.id, "test") == nil {
			return
		}
	}
	f.skip("no other leader has handed over")
}

func (f *fault) reload()  { f.replaceBinary(true, 300*time.Millisecond) }
func (f *fault) upgrade() { f.replaceBinary(false, oneOf(f.rng, time.Second, 6*time.Second)) }

// replaceBinary restarts the target in place. A reload changes its valor.
func (f *fault) replaceBinary(isReload bool, maxGap time.Duration) {
	f.target.resumeDisk() // a node refuses both while its disk is stalled
	synctest.Wait()
	n := f.target.running()
	if reason := n.upgrader.busyReason(); reason != "" {
		f.skip(reason)
		return
	}

	if cfg := f.target.cfg; isReload && len(cfg.Legions) > 0 {
		cfg.Legions = slices.Clone(cfg.Legions) // the running node has the original
		cfg.Legions[0].Valor = 1 + f.rng.Int64N(60)
	}
	n.upgrader.reload = isReload
	f.target.upgrade(between(f.rng, 0, maxGap))
}

// swap replaces the target's policy several times with an equal one, so that the checkers' bounds stay the same.
func (f *fault) swap() {
	f.target.resumeDisk() // a node refuses a reload while its disk is stalled
	n := f.target.running()
	if !n.up.Load() {
		f.skip("the node is still starting")
		return
	}

	for range 1 + f.rng.IntN(4) {
		f.wantNoError(f.target.swap(func(*config.Config) {}))
		time.Sleep(between(f.rng, 0, 500*time.Millisecond))
	}
}

// drain drains the target. Sometimes it drains all nodes for so long that status must report that nothing runs.
func (f *fault) drain() {
	nodes := map[*simMachine]*Node{f.target: f.target.running()}
	if f.rng.IntN(4) == 0 {
		f.logf("all nodes are drained")
		nodes = f.responsiveNodes()
		f.duration += detectionTime
	}

	for _, n := range nodes {
		ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		_ = n.Drain(ctx, true) // the drain continues after a timeout
		cancel()
	}
	f.repair = f.undrain
}

func (f *fault) leave() {
	f.target.resumeDisk() // or the node could not exit
	f.replacing = true    // after a refusal, it may have to become a voter again
	if err := f.target.tryLeave(); err != nil {
		f.skip(err)
		return
	}
	f.repair = f.replaceTarget
}

func (f *fault) forget() {
	f.crash()
	operator := f.shuffled()[0]
	f.eventually(recoveryTime, f.target.name+" is forgotten", func() bool {
		time.Sleep(time.Second)
		return operator.callAPI("POST /v1/members/"+f.target.name+"/forget", new(any)) == nil
	})
	f.replacing = true
	f.repair = f.replaceTarget
}

// replaceTarget starts a new machine, with its own name and address, in place of the target.
func (f *fault) replaceTarget() {
	b := f.add(len(f.all())+1, f.options...)
	b.cfg.Cluster.Client = f.target.cfg.Cluster.Client
	f.logf("%s replaces %s", b.name, f.target.name)
	b.start()

	members := slices.Clone(f.machines())
	members[slices.Index(members, f.target)] = b
	f.members.Store(&members)
}

// maxClients bounds the number of nodes with cluster-role = client in a schedule.
const maxClients = 3

func (f *fault) joinClient() {
	if len(f.machines())-len(f.voterMachines()) == maxClients {
		f.skip("there are enough clients")
		return
	}
	f.startClient()
}

// replaceClient stops or terminates a client, as an autoscaler does. A new one takes its place, sometimes with its name.
func (f *fault) replaceClient() {
	if f.rng.IntN(2) == 0 {
		f.target.stop()
		f.kills.Add(1) // the final reports of its allowances may be on its disk
	} else {
		f.target.kill()
	}

	f.repair = f.replaceTarget
	if f.rng.IntN(2) == 0 {
		f.repair = func() {
			withDisk(f.target)
			f.restart()
		}
	}
}

// removeClient has the leaders remove a client that has crashed or lost its network, and that returns afterwards. It uses
// `cohort forget`, so that the removal can precede the end of the client's leases.
func (f *fault) removeClient() {
	repair := func() {}
	if f.rng.IntN(2) == 0 {
		f.crash()
		repair = f.repair
	} else {
		f.partition = func() { f.net.Isolate(f.target.name) }
		f.partition()
	}

	ctx, cancel := context.WithCancel(context.Background())
	f.clients.Go(func() {
		for clock.Sleep(ctx, 500*time.Millisecond) && !f.stopping.Load() {
			for _, b := range f.voterMachines() {
				if n := b.responsive(); n != nil && n.members.Forget(ctx, f.target.name) == nil {
					f.total.add("event: client removed")
					return
				}
			}
		}
	})

	f.duration += 3 * time.Second
	f.repair = func() {
		cancel()
		repair()
	}
}
