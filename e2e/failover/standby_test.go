//go:build integration

package failover

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// newPairWithWitness returns a cluster on l that is not started yet. The nodes have the valors 20, 10 and 0.
func newPairWithWitness(t *testing.T, l *lan, options string) *harness.Cluster {
	c := harness.NewCluster(t, 3, "[cohort]\n"+options, func(i int) []string { return []string{"--legion", fmt.Sprint("l ", 20-10*i)} })
	for i, p := range c.Nodes {
		p.Namespace = l.servers[i]
		p.Gossip = l.servers[i].Addr.String() + ":7400"
		p.HTTP = ""
	}
	return c
}

func (l *lan) awaitOnlyHolder(server int) {
	l.t.Helper()
	harness.WaitUntil(l.t, fmt.Sprint("the address is on server ", server), func() bool { return slices.Equal(l.holders(floatingIPs[0]), []int{server}) })
}

// ownMember returns p as a member of its first legion.
func ownMember(p *harness.Node) api.LegionMember {
	s, err := p.Status()
	if err != nil {
		p.Cluster.T.Fatal(err)
	}
	members := s.Legions[0].Members
	return members[slices.IndexFunc(members, func(m api.LegionMember) bool { return m.Node == p.Name })]
}

func TestFloatingIPReturnsToRecoveredHAProxy(t *testing.T) {
	t.Parallel()
	haproxy := testenv.RequireProgram(t, "haproxy")
	l := newLAN(t)
	c := newPairWithWitness(t, l, "legion-vip = l 10.78.0.100/32 eth0\nlegion-check = l interval=200ms,start=1s tcp:127.0.0.1:8080\n")
	file := filepath.Join(c.Dir, "haproxy.cfg")
	harness.WriteFile(t, file, "global\n maxconn 100\nfrontend web\n mode http\n timeout client 5s\n bind :8080\n http-request return status 200\n")

	start := func(server int) (stop func()) {
		cmd := exec.Command(haproxy, "-db", "-f", file)
		if err := l.servers[server].Inside(cmd.Start); err != nil {
			t.Fatal(err)
		}

		stop = func() {
			_ = cmd.Process.Kill() // it may have been stopped already
			_ = cmd.Wait()
		}
		t.Cleanup(stop)
		return stop
	}

	stop := []func(){start(0), start(1)}
	c.StartAll()
	c.WaitReady()
	l.awaitOnlyHolder(0)
	harness.WaitUntil(t, "the check fails on the witness", func() bool { return ownMember(c.Nodes[2]).CheckFailing })
	time.Sleep(5 * time.Second) // for a problem to be reported
	c.WaitHealthy()

	var failedAt [2]time.Time
	for round := range 6 {
		old := round % 2
		failedAt[old] = time.Now()
		stop[old]()
		l.awaitOnlyHolder(1 - old)
		t.Logf("round %d: the address moved after %v", round+1, time.Since(failedAt[old]))

		stop[old] = start(old)
		harness.WaitUntil(t, "the check passes again", func() bool { return !ownMember(c.Nodes[old]).CheckFailing })
	}

	const thirdHoldDown = 2 * time.Minute
	if time.Since(failedAt[0]) >= thirdHoldDown {
		t.Error("the address returned to n1 only after its third hold-down")
	}
}

func TestFloatingIPLeavesInterfaceWithoutCarrier(t *testing.T) {
	t.Parallel()
	l := newLAN(t)
	for _, h := range l.servers[:2] { // the witness lacks the interface
		h.IP("link add name eth1 type veth peer name cable\nlink set eth1 up\nlink set cable up")
	}

	c := newPairWithWitness(t, l, "legion-vip = l 10.78.0.100/32 eth1\n")
	c.StartAll()
	c.WaitReady()
	l.awaitOnlyHolder(0)

	l.servers[0].IP("link set cable down")
	l.awaitOnlyHolder(1)
	c.Nodes[2].WaitAdminOutput("status", `eth1\s+has\s+no\s+carrier`)

	l.servers[0].IP("link set cable up")
	l.servers[1].IP("link set eth1 down")
	l.awaitOnlyHolder(0)
	c.Nodes[2].WaitAdminOutput("status", `eth1\s+is\s+down`)
	if ownMember(c.Nodes[2]).CheckFailing {
		t.Error("the interface of the witness is checked")
	}
}

func TestLordStaysWhenAllInterfacesLoseTheirCarrier(t *testing.T) {
	t.Parallel()
	l := newLAN(t)
	pair := l.servers[:2]
	for _, h := range pair {
		h.IP("link add name eth1 type veth peer name cable\nlink set eth1 up\nlink set cable up")
	}

	c := newPairWithWitness(t, l, "legion-vip = l 10.78.0.100/32 eth1\n")
	c.StartAll()
	c.WaitReady()
	l.awaitOnlyHolder(0)
	before, _ := c.Nodes[0].Status()

	for _, state := range []string{"down", "up", "down", "up"} {
		for _, h := range pair {
			h.IP("link set cable %s", state)
		}
		harness.WaitUntil(t, "both checks follow the carrier", func() bool {
			failing := state == "down"
			return ownMember(c.Nodes[0]).CheckFailing == failing && ownMember(c.Nodes[1]).CheckFailing == failing
		})
		time.Sleep(time.Second) // for a handover
	}

	if after, _ := c.Nodes[0].Status(); after.Legions[0].Epoch != before.Legions[0].Epoch {
		t.Errorf("the lord has changed: %+v", after.Legions[0])
	}
}

func TestFloatingIPReturnsWithDeletedInterface(t *testing.T) {
	t.Parallel()
	l := newLAN(t)
	pair := l.servers[:2]

	// The client reaches the address only through eth1, which has a new Ethernet address each time it is created.
	create := func(server int) {
		l.bridge.IP("link add name extra%d type veth peer name eth1 netns /proc/%d/fd/%d\nlink set extra%[1]d master br0 up", server, os.Getpid(), pair[server].NS)
	}
	for i, h := range pair {
		create(i)
		h.IP("link set eth1 up")
		if err := h.Inside(func() error {
			return errors.Join(
				os.WriteFile("/proc/sys/net/ipv4/conf/all/arp_ignore", []byte("1"), 0),
				os.WriteFile("/proc/sys/net/ipv4/conf/all/rp_filter", []byte("0"), 0),
				os.WriteFile("/proc/sys/net/ipv4/conf/default/rp_filter", []byte("0"), 0),
				os.WriteFile("/proc/sys/net/ipv4/conf/eth1/rp_filter", []byte("0"), 0))
		}); err != nil {
			t.Fatal(err)
		}
	}

	c := newPairWithWitness(t, l, "legion-vip = l 10.78.0.100/32 eth1\nlegion-vip = l fd78::100/64 eth1\n")
	c.StartAll()
	c.WaitReady()
	l.awaitOnlyHolder(0)
	l.awaitHolder(1)
	epoch := c.Epoch(c.Nodes[0])

	// A member that gave up the lease would be suspended, for longer after each attempt.
	for _, h := range pair {
		h.IP("link del eth1")
	}
	c.Nodes[2].WaitAdminOutput("status", `eth1:\s+no\s+such\s+device`)
	time.Sleep(6 * time.Second) // longer than the lease
	if c.Lord() != c.Nodes[0] || c.Epoch(c.Nodes[0]) != epoch {
		t.Fatal("the lord has changed while no member had the interface")
	}

	create(0)
	l.awaitOnlyHolder(0)
	time.Sleep(3 * time.Second) // announcements that are sent before the interface is up are lost
	pair[0].IP("link set eth1 up")
	at := time.Now()
	_, answered := l.awaitHolder(1)
	l.report("the interface returns", 1, at, answered)

	// The lord yields to a member that has the interface.
	pair[0].IP("link del eth1")
	harness.WaitUntil(t, "the check fails on the lord", func() bool { return ownMember(c.Nodes[0]).CheckFailing })
	create(1)
	pair[1].IP("link set eth1 up")
	at = time.Now()
	_, answered = l.awaitHolder(0)
	l.report("the interface returns on the standby", 0, at, answered)
}

// A check of a shared dependency fails on all members, and must not keep the address on a lord that no client can reach.
func TestLordWithoutLinkYieldsToMemberWhoseOtherCheckFails(t *testing.T) {
	for _, fault := range []string{"link del eth1", "link set eth1 down"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			l := newLAN(t)
			for _, h := range l.servers[:2] {
				h.IP("link add name eth1 type veth peer name peer1\nlink set peer1 up\nlink set eth1 up")
			}

			c := newPairWithWitness(t, l, "legion-vip = l 10.78.0.100/32 eth1\nlegion-check = l interval=100ms cmd:test ! -e broken\n")
			c.StartAll()
			c.WaitReady()
			harness.WaitUntil(t, "the address is on the first server", func() bool { return holdsAddress(l.servers[0], floatingIPs[0]) })

			c.ExpectCommand(0, "", "legion", "pause", "l", "--data", c.Nodes[0].Data) // both fail before either is judged
			harness.WriteFile(t, filepath.Join(c.Dir, "broken"), "")
			harness.WaitUntil(t, "both checks fail", func() bool { return ownMember(c.Nodes[0]).CheckFailing && ownMember(c.Nodes[1]).CheckFailing })
			c.ExpectCommand(0, "", "legion", "resume", "l", "--data", c.Nodes[0].Data)

			l.servers[0].IP("%s", fault)
			harness.WaitUntil(t, "the address is on the second server", func() bool { return holdsAddress(l.servers[1], floatingIPs[0]) })
		})
	}
}

func TestDrainLetsCronJobFinishAcrossUpgrade(t *testing.T) {
	c, lord, other := startLockNodesWith(t, "legion-cron = web @every 1s sh job\n")
	awaitFile := func(name string) {
		harness.WaitUntil(t, "the job creates "+name, func() bool {
			_, err := os.Stat(filepath.Join(c.Dir, name))
			return err == nil
		})
	}

	harness.WriteFile(t, filepath.Join(c.Dir, "job"), "mkdir started || exit 0\n"+untilFinishScript+"\ntouch finished\n")
	awaitFile("started")

	interrupted := lord.StartAdmin("drain --wait 1h")
	harness.WaitUntil(t, "the node is draining", func() bool {
		s, err := lord.Status()
		return err == nil && s.Draining
	})
	lord.StartAdmin("upgrade").Expect(0, "")
	interrupted.Expect(1, interruptedByUpgrade)
	time.Sleep(3 * time.Second) // a lord that does not wait stops within 2 s

	drain := lord.StartAdmin("drain --wait 1h")
	harness.WaitUntil(t, "the drain names the job", func() bool { return strings.Contains(drain.ErrOut.String(), "waiting for cron job") })
	harness.WriteFile(t, filepath.Join(c.Dir, "finish"), "")
	awaitFile("finished")
	drain.Expect(0, "waiting for cron job")
	awaitLordship(other)
}
