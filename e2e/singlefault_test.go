//go:build integration

package e2e

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/heartbeat"
)

func TestAllNodesDecideRequestsDespiteBrokenLinkToCacheLeader(t *testing.T) {
	t.Parallel()
	f := newFaultCluster(t, clusterSetup{
		virtualNetwork: true,
		run:            []string{"plain"},
		ini: `http-socket = 127.0.0.1:8080
limit = name=a,key=${PATH_INFO},rate=9/h,allowance=off,unavailable=open
route-run = limit:a
route-run = break:200
`,
	})

	f.awaitHealthy()
	epoch := f.awaitLord(f.nodes[0])
	leader := f.leader("cache")
	follower := f.except(leader)[0] // the lord is at one end of the link
	third := f.except(leader)[1]
	sendToAll := func(i int) *http.Response { return f.nodes[i%3].getInNamespace("/counted") }
	expectStatuses(t, "before the fault", statusCounts{200: 3}, sendToAll)

	ends := []int{slices.Index(f.nodes, leader), slices.Index(f.nodes, follower)}
	f.network.setFault(dropAll, ends, ends)
	cut := heartbeat.Now()
	attempt := 0
	waitUntil(t, "the follower decides a request", func() bool {
		attempt++
		return follower.getInNamespace(fmt.Sprint("/", attempt)).StatusCode == http.StatusOK
	})
	t.Logf("the follower decided a request after %v", heartbeat.Now()-cut)

	// A node that had fallen back would admit every request.
	f.awaitEvent(third, "cache group to "+third.name+", reason unreachable-node")
	expectStatuses(t, "during the fault", statusCounts{200: 6, 429: 24}, sendToAll)

	time.Sleep(cut + 15*time.Second - heartbeat.Now())
	for _, p := range f.nodes {
		waitUntil(t, p.name+" is ready", func() bool { return p.readyz() == http.StatusOK })
	}
	f.checkEpochUnchanged(epoch, cut)

	f.network.setFault(linkFault{}, ends, ends)
	f.stopAndVerify(false, 0)
}

// newClusterOnLoopDisks starts three nodes that have app sockets and disks that can be frozen. The first is not the control leader.
func newClusterOnLoopDisks(t *testing.T) *faultCluster {
	t.Helper()
	disks := []string{mountLoopDisk(t), mountLoopDisk(t), mountLoopDisk(t)}
	f := newFaultCluster(t, clusterSetup{run: []string{"plain"}, disks: disks, beforeStart: func(f *faultCluster) {
		for _, p := range f.nodes {
			p.args = append(p.args, "--app-socket", filepath.Join(f.dir, p.name+".sock"))
		}
	}})
	f.awaitHealthy()
	f.placeLeader(f.nodes[0], false)
	return f
}

// holdLocks starts lock holders on the nodes. They renew at different times, so a stall begins just before one of the renewals.
func holdLocks(nodes []*nodeProcess) (holders []*lockProcess) {
	for i := range 8 {
		holder := nodes[i%len(nodes)].lockScript(fmt.Sprint("job", i), "echo held; until test -e finish; do sleep 0.5; done")
		holders = append(holders, holder.awaitOutput("held"))
		time.Sleep(100 * time.Millisecond)
	}
	return holders
}

// finishLocks ends the commands of holdLocks. It fails the test if one was killed, unless a machine stall explains that.
func (f *faultCluster) finishLocks(holders []*lockProcess, stall time.Duration) {
	f.t.Helper()
	writeFile(f.t, filepath.Join(f.dir, "finish"), "")
	for _, holder := range holders {
		if code := holder.code(); code != 0 && stall <= harmlessStall {
			f.t.Errorf("%q exited with %d: %s", holder.Args, code, &holder.stderr)
		}
	}
	f.t.Logf("the longest machine stall was %v", stall)
}

func TestSingletonsSurviveFrozenDiskOfControlLeader(t *testing.T) {
	t.Parallel()
	f := newClusterOnLoopDisks(t)
	epoch := f.awaitLord(f.nodes[0])
	victim := f.leader("control")
	holders := holdLocks(f.except(victim))

	frozen := heartbeat.Now()
	thaw := victim.freezeDisk()
	defer thaw()
	time.Sleep(6 * time.Second)
	thaw()
	f.awaitHealthy()
	f.awaitLord(f.nodes[0])
	f.checkEpochUnchanged(epoch, frozen)

	stall := longestStall(frozen, heartbeat.Now())
	f.finishLocks(holders, stall)
	if stall <= harmlessStall && !t.Failed() {
		f.awaitEvent(f.nodes[0], "reason disk-stalled")
	}
	f.stopAndVerify(false, 0)
}

// The test is not parallel, because the freeze leaves a renewal less than 0.5 s.
func TestSingletonsSurviveShortFreezeOfAllDisks(t *testing.T) {
	f := newClusterOnLoopDisks(t)
	epoch := f.awaitLord(f.nodes[0])
	holders := holdLocks(f.nodes)

	start := heartbeat.Now()
	for range 4 {
		f.freezeAllDisks(2600 * time.Millisecond)
		time.Sleep(3 * time.Second)
		f.awaitHealthy()
	}

	f.awaitLord(f.nodes[0])
	f.checkEpochUnchanged(epoch, start)
	f.finishLocks(holders, longestStall(start, heartbeat.Now()))
	f.stopAndVerify(false, 0)
}

// freezeAllDisks freezes the disk of every node, and thaws them together d after the first freeze.
func (f *faultCluster) freezeAllDisks(d time.Duration) {
	end := time.Now().Add(d)
	var thaws sync.WaitGroup
	defer thaws.Wait()

	for _, p := range f.nodes {
		thaw := p.freezeDisk()
		thaws.Go(func() {
			time.Sleep(time.Until(end))
			thaw()
		})
	}
}

// awaitEvent waits until the output of cohort events on p contains text.
func (f *faultCluster) awaitEvent(p *nodeProcess, text string) {
	f.t.Helper()
	waitUntil(f.t, "an event with "+text, func() bool {
		time.Sleep(100 * time.Millisecond)
		events, _ := f.cohort("events", "--data", p.data)
		return strings.Contains(events, text)
	})
}

// getInNamespace requests a path from port 8080 in the node's network namespace. The status is 0 if the request fails.
func (p *nodeProcess) getInNamespace(path string) *http.Response {
	dial := func(ctx context.Context, network, addr string) (conn net.Conn, err error) {
		err = p.port.inside(func() (err error) {
			conn, err = new(net.Dialer).DialContext(ctx, network, addr)
			return err
		})
		return conn, err
	}
	client := http.Client{Timeout: 20 * time.Second, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}

	resp, err := client.Get("http://127.0.0.1:8080" + path)
	if err != nil {
		p.cluster.t.Error(err)
		return &http.Response{}
	}
	resp.Body.Close()
	return resp
}
