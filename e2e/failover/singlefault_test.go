//go:build integration

package failover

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
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/e2e/internal/safety"
	"github.com/cohortd/cohort/e2e/internal/vnet"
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

	f.WaitHealthy()
	epoch := f.awaitLord(f.Nodes[0])
	leader := f.Leader("cache")
	follower := f.Except(leader)[0] // the lord is at one end of the link
	third := f.Except(leader)[1]
	sendToAll := func(i int) *http.Response { return getInNamespace(f.Nodes[i%3], "/counted") }
	httpcheck.ExpectStatuses(t, "before the fault", httpcheck.StatusCounts{200: 3}, sendToAll)

	ends := []int{slices.Index(f.Nodes, leader), slices.Index(f.Nodes, follower)}
	f.network.SetFault(vnet.DropAll, ends, ends)
	cut := heartbeat.Now()
	attempt := 0
	harness.WaitUntil(t, "the follower decides a request", func() bool {
		attempt++
		return getInNamespace(follower, fmt.Sprint("/", attempt)).StatusCode == http.StatusOK
	})
	t.Logf("the follower decided a request after %v", heartbeat.Now()-cut)

	// A node that had fallen back would admit every request.
	f.awaitEvent(third, "cache group to "+third.Name+", reason unreachable-node")
	httpcheck.ExpectStatuses(t, "during the fault", httpcheck.StatusCounts{200: 6, 429: 24}, sendToAll)

	time.Sleep(cut + 15*time.Second - heartbeat.Now())
	for _, p := range f.Nodes {
		harness.WaitUntil(t, p.Name+" is ready", func() bool { return p.Readyz() == http.StatusOK })
	}
	f.checkEpochUnchanged(epoch, cut)

	f.network.SetFault(vnet.LinkFault{}, ends, ends)
	f.stopAndVerify(false, 0)
}

// newClusterOnLoopDisks starts three nodes that have app sockets and disks that can be frozen. The first is not the control leader.
func newClusterOnLoopDisks(t *testing.T) *faultCluster {
	t.Helper()
	disks := []string{mountLoopDisk(t), mountLoopDisk(t), mountLoopDisk(t)}
	f := newFaultCluster(t, clusterSetup{run: []string{"plain"}, disks: disks, beforeStart: func(f *faultCluster) {
		for _, p := range f.Nodes {
			p.Args = append(p.Args, "--app-socket", filepath.Join(f.Dir, p.Name+".sock"))
		}
	}})
	f.WaitHealthy()
	placeLeader(f.Cluster, f.Nodes[0], false)
	return f
}

// holdLocks starts lock holders on the nodes. They renew at different times, so a stall begins just before one of the renewals.
func holdLocks(nodes []*harness.Node) (holders []*harness.Command) {
	for i := range 8 {
		holder := nodes[i%len(nodes)].LockScript(fmt.Sprint("job", i), "echo held; until test -e finish; do sleep 0.5; done")
		holders = append(holders, holder.WaitOutput("held"))
		time.Sleep(100 * time.Millisecond)
	}
	return holders
}

// finishLocks ends the commands of holdLocks. It fails the test if one was killed, unless a machine stall explains that.
func (f *faultCluster) finishLocks(holders []*harness.Command, stall time.Duration) {
	f.T.Helper()
	harness.WriteFile(f.T, filepath.Join(f.Dir, "finish"), "")
	for _, holder := range holders {
		if code := holder.Code(); code != 0 && stall <= harmlessStall {
			f.T.Errorf("%q exited with %d: %s", holder.Args, code, &holder.ErrOut)
		}
	}
	f.T.Logf("the longest machine stall was %v", stall)
}

func TestSingletonsSurviveFrozenDiskOfControlLeader(t *testing.T) {
	t.Parallel()
	f := newClusterOnLoopDisks(t)
	epoch := f.awaitLord(f.Nodes[0])
	victim := f.Leader("control")
	holders := holdLocks(f.Except(victim))

	frozen := heartbeat.Now()
	thaw := freezeDisk(victim)
	defer thaw()
	time.Sleep(6 * time.Second)
	thaw()
	f.WaitHealthy()
	f.awaitLord(f.Nodes[0])
	f.checkEpochUnchanged(epoch, frozen)

	stall := safety.LongestStall(frozen, heartbeat.Now())
	f.finishLocks(holders, stall)
	if stall <= harmlessStall && !t.Failed() {
		f.awaitEvent(f.Nodes[0], "reason disk-stalled")
	}
	f.stopAndVerify(false, 0)
}

// The test is not parallel, because the freeze leaves a renewal less than 0.5 s.
func TestSingletonsSurviveShortFreezeOfAllDisks(t *testing.T) {
	f := newClusterOnLoopDisks(t)
	epoch := f.awaitLord(f.Nodes[0])
	holders := holdLocks(f.Nodes)

	start := heartbeat.Now()
	for range 4 {
		f.freezeAllDisks(2600 * time.Millisecond)
		time.Sleep(3 * time.Second)
		f.WaitHealthy()
	}

	f.awaitLord(f.Nodes[0])
	f.checkEpochUnchanged(epoch, start)
	f.finishLocks(holders, safety.LongestStall(start, heartbeat.Now()))
	f.stopAndVerify(false, 0)
}

// freezeAllDisks freezes the disk of every node, and thaws them together d after the first freeze.
func (f *faultCluster) freezeAllDisks(d time.Duration) {
	end := time.Now().Add(d)
	var thaws sync.WaitGroup
	defer thaws.Wait()

	for _, p := range f.Nodes {
		thaw := freezeDisk(p)
		thaws.Go(func() {
			time.Sleep(time.Until(end))
			thaw()
		})
	}
}

// awaitEvent waits until the output of cohort events on p contains text.
func (f *faultCluster) awaitEvent(p *harness.Node, text string) {
	f.T.Helper()
	harness.WaitUntil(f.T, "an event with "+text, func() bool {
		time.Sleep(100 * time.Millisecond)
		events, _ := f.Cohort("events", "--data", p.Data)
		return strings.Contains(events, text)
	})
}

// getInNamespace requests a path from port 8080 in the node's network namespace. The status is 0 if the request fails.
func getInNamespace(p *harness.Node, path string) *http.Response {
	dial := func(ctx context.Context, network, addr string) (conn net.Conn, err error) {
		err = p.Namespace.Inside(func() (err error) {
			conn, err = new(net.Dialer).DialContext(ctx, network, addr)
			return err
		})
		return conn, err
	}
	client := http.Client{Timeout: 20 * time.Second, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}

	resp, err := client.Get("http://127.0.0.1:8080" + path)
	if err != nil {
		p.Cluster.T.Error(err)
		return &http.Response{}
	}
	resp.Body.Close()
	return resp
}
