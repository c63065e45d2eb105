package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/op"
	"github.com/cohortd/cohort/internal/cluster"
)

// cohortCluster is three real nodes and the clients that call them with the cluster protocol over TLS.
type cohortCluster struct {
	dir   string
	addrs []string
	http  []string // HTTP addresses; empty without rules
	cmds  []*exec.Cmd
	peers []*cluster.PeerClient
	seq   []atomic.Uint64 // last sequence number per client
}

const benchSecret = "this secret is for the benchmark on loopback only"

// startCohort starts three nodes. If rules are given, each node also serves HTTP with these configuration lines.
func startCohort(ctx context.Context, dir string, wal bool, rules ...string) (*cohortCluster, error) {
	c := &cohortCluster{dir: dir}
	binary := filepath.Join(dir, "cohort")
	build := exec.Command("go", "build", "-trimpath", "-ldflags", "-s -w", "-o", binary, "./cmd/cohort")
	build.Dir, build.Env = "../..", append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("build cohort: %w: %s", err, out)
	}
	log := "bolt"
	if wal {
		log = "wal"
	}
	ini := fmt.Sprintf("[cohort]\ncluster-expect = 3\ncluster-secret = %s\nraft-log = %s\ncache2 = name=bench,items=100000,blocksize=8\n", benchSecret, log)
	ini += strings.Join(rules, "\n") + "\n"
	if err := os.WriteFile(filepath.Join(dir, "node.ini"), []byte(ini), 0o600); err != nil {
		return nil, err
	}
	for range 3 {
		c.addrs = append(c.addrs, freeAddr())
	}
	for i, addr := range c.addrs {
		cmd := exec.CommandContext(ctx, binary, "run", filepath.Join(dir, "node.ini"), "--node", fmt.Sprintf("b%d", i),
			"--data", c.data(i), "--cluster", addr, "--cluster-join", strings.Join(c.addrs, ","))
		if len(rules) > 0 {
			c.http = append(c.http, freeAddr())
			cmd.Args = append(cmd.Args, "--http-socket", c.http[i], "--disable-logging")
		}
		out, err := os.Create(filepath.Join(dir, fmt.Sprintf("log%d", i)))
		if err != nil {
			return nil, err
		}
		defer out.Close()
		cmd.Stderr = out
		if err := cmd.Start(); err != nil {
			return nil, err
		}
		c.cmds = append(c.cmds, cmd)
	}
	return c, c.ready(ctx)
}

func (c *cohortCluster) data(i int) string { return filepath.Join(c.dir, fmt.Sprintf("data%d", i)) }

func (c *cohortCluster) ready(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for ctx.Err() == nil {
		ok := 0
		for i := range c.addrs {
			s, err := api.NewClient(c.data(i)).Status(ctx)
			if err == nil && len(s.Caches) == 1 && len(s.RaftGroups) == 2 && s.RaftGroups[0].Leader != "" && s.RaftGroups[1].Leader != "" {
				ok++
			}
		}
		if ok == len(c.addrs) {
			return nil
		}
		time.Sleep(50 * time.Millisecond)
	}
	return fmt.Errorf("the three nodes did not form a cluster; their logs are in %s", c.dir)
}

// connect opens n client connections, distributed over the three nodes.
func (c *cohortCluster) connect(ctx context.Context, n int) error {
	keys, err := cluster.DeriveKeys(benchSecret, "", "cohort")
	if err != nil {
		return err
	}
	c.seq = make([]atomic.Uint64, n)
	for i := range n {
		p, err := cluster.DialPeer(ctx, c.addrs[i%3], keys, fmt.Sprintf("00000000-0000-4000-8000-%012x", i))
		if err != nil {
			return err
		}
		c.peers = append(c.peers, p)
	}
	return nil
}

// Values of the cluster protocol: the frame kind of a forwarded batch (see node/wiring.go), and the flag that lets a
// follower relay it to the leader.
const (
	applyFrame cluster.FrameKind = 20
	relay                        = 1
	noLeader                     = 1 // first byte of the reply when the node has no leader to relay to
)

// inc increments a counter as client i and waits for the commit.
func (c *cohortCluster) inc(ctx context.Context, i int, key string) error {
	client := fmt.Sprintf("bench-%d", i)
	chunk := op.AppendBytes(op.AppendChunkHeader([]byte{relay}, client, c.seq[i].Add(1), 1), cache.Math("bench", key, cache.Inc, 1, 0))
	for {
		b, err := c.peers[i].Call(ctx, applyFrame, chunk)
		if err != nil {
			return err
		}
		if len(b) == 2 && b[0] == noLeader { // an election is in progress; retrying is safe because the batch is deduplicated
			time.Sleep(10 * time.Millisecond)
			continue
		}
		r, ok := op.ParseResults(nil, b[min(1, len(b)):], 1)
		if !ok || len(r) != 1 || r[0].Code != op.OK {
			return fmt.Errorf("unexpected reply % x", b)
		}
		return nil
	}
}

func (c *cohortCluster) stop() {
	for _, p := range c.peers {
		p.Close()
	}
	for _, cmd := range c.cmds {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
}
