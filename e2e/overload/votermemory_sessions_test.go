//go:build integration

package overload

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/cachefsm/ratelimit"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/cluster"
)

// injector commits ops through the peer protocol, under any client ID. It implements ratelimit.Group.
type injector struct {
	t    *testing.T
	peer *cluster.PeerClient
	ops  [][]byte // those that Do has committed
}

// connect connects to the leader of the cache group.
func (in *injector) connect(v *smallVoters) {
	keys, err := cluster.DeriveKeys(nil, v.FileText("secret"), "", "")
	if err != nil {
		in.t.Fatal(err)
	}

	peer, err := cluster.DialPeer(in.t.Context(), v.Leader("cache").Gossip, keys, "00000000-0000-4000-8000-000000000001")
	if err != nil {
		in.t.Fatal(err)
	}
	in.t.Cleanup(func() { peer.Close() })
	in.peer = peer
}

// commit sends one batch of a client that has received all earlier results. It retries during an election.
func (in *injector) commit(client string, first uint64, ops [][]byte) (results []op.Result) {
	const relayFlag, statusOK = 1, 0

	chunk := op.AppendChunkHeader([]byte{relayFlag}, client, first, first, len(ops))
	for _, o := range ops {
		chunk = op.AppendBytes(chunk, o)
	}

	ctx, cancel := context.WithTimeout(in.t.Context(), 30*time.Second)
	defer cancel()
	harness.WaitUntil(in.t, "a batch of "+client+" is committed", func() bool {
		reply, err := in.peer.Call(ctx, cluster.CacheKinds.Apply, chunk)
		if err != nil {
			in.t.Fatalf("commit a batch of %s: %v", client, err)
		}
		if reply[0] == statusOK {
			results, _ = op.ParseResults(nil, reply[1:], len(ops))
		}
		return len(results) == len(ops)
	})

	if i := slices.IndexFunc(results, func(r op.Result) bool { return r.Code != op.OK }); i >= 0 {
		in.t.Fatalf("an op of %s returned %+v", client, results[i])
	}
	return results
}

func (in *injector) Do(_ context.Context, o []byte) (op.Result, error) {
	in.ops = append(in.ops, o)
	return in.commit("injector", uint64(len(in.ops)), [][]byte{o})[0], nil
}

// decide commits one decision under two limits, and returns its op and the count of the monthly quota.
func (in *injector) decide() (o []byte, used int64) {
	const n = 10_000_000

	client := ratelimit.NewClient(in, ratelimit.NewReplica(), nil)
	if _, err := client.Salt(in.t.Context()); err != nil {
		in.t.Fatal(err)
	}

	now := time.Date(2026, time.March, 10, 12, 0, 0, 0, time.UTC)
	d, err := client.Debit(in.t.Context(), []ratelimit.Check{
		{Limit: "web", Rates: []ratelimit.Rate{{Kind: ratelimit.Window, N: n, Period: time.Hour}}, Cost: 1, MaxKeys: 1000, Now: now},
		{Limit: "api", Rates: []ratelimit.Rate{{Kind: ratelimit.Month, N: n}}, Cost: 1, MaxKeys: 1000, Now: now},
	}, ratelimit.Terms{Instant: true})
	if err != nil || !d.Allowed {
		in.t.Fatalf("Debit = %+v, %v", d, err)
	}
	return in.ops[len(in.ops)-1], n - d.Limits[1].Rates[0].Remaining
}

// Each process ends like a gateway that is killed while a thousand requests wait for their decisions.
func TestSmallVotersOutliveReplacedProcesses(t *testing.T) {
	const processes, decisions, batchSize = 500, 8200, 1025

	v := newSmallVoters(t, "")
	v.startVoters()
	stopSampling := v.sampleMemory()
	defer stopSampling()

	in := &injector{t: t}
	in.connect(v)
	debit, _ := in.decide()
	batch := slices.Repeat([][]byte{debit}, batchSize)
	for i := range processes {
		for first := uint64(1); first <= decisions; first += batchSize {
			in.commit(fmt.Sprint("process-", i), first, batch)
		}
	}

	v.expectUndisturbed()
	t.Logf("a voter used up to %d MiB; a decision has %d bytes", stopSampling(), len(debit))
	for _, p := range v.Nodes {
		harness.WaitUntil(t, p.Name+" has a snapshot with the results", func() bool { return snapshotBytes(p) > 20*processes*batchSize })
		if got := stateProblems(p); len(got) > 0 {
			t.Errorf("problems with a state that fits: %+v", got)
		}
	}

	for _, p := range v.Nodes {
		p.Kill()
	}
	harness.WaitUntil(t, "the daemon has stopped", func() bool { return len(v.Daemons()) == 0 })
	v.startVoters()
	in.connect(v)

	// The last batch of the first process is still recognized as a retry.
	retried := in.commit("process-0", decisions-batchSize+1, batch)
	if _, used := in.decide(); used != processes*decisions+2 {
		t.Errorf("the quota has counted %d decisions, want %d", used, processes*decisions+2)
	}

	v.expectUndisturbed()
	t.Logf("a result has %d bytes", len(retried[0].Bytes))
	for _, p := range v.Nodes {
		t.Logf("%s uses %d MiB after its restart; its snapshot has %d MiB", p.Name, anonymousMiB(p), snapshotBytes(p)>>20)
	}
}
