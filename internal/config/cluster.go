package config

import (
	"errors"
	"fmt"
	"os"
	"strings"
)

// clusterParser parses the options for cluster membership and Raft.
type clusterParser struct {
	*parserState
}

// options returns the option definitions for cluster membership and Raft.
func (p *clusterParser) options() []option {
	c := p.config
	return []option{
		{
			name:  "cluster",
			help:  "IP:PORT: TCP and UDP address for all traffic between nodes; without it, the node forms a single-node cluster",
			group: groupCluster,
			set:   setAddress(&c.Cluster.Bind, true),
		},
		{
			name:        "cluster-advertise",
			help:        "IP:PORT: address at which other nodes reach this node",
			group:       groupCluster,
			defaultText: "the value of cluster",
			set:         setAddress(&c.Cluster.Advertise, false),
		},
		{
			name: "cluster-join",
			help: "HOST:PORT,...: addresses of other nodes to contact; every node can use the same list. " +
				"List each node once. Requires cluster",
			group: groupCluster,
			kind:  kindAddressList,
			set:   p.setJoin,
		},
		{
			name: "cluster-expect",
			help: "N: total number of nodes, without clients. A new cluster bootstraps when this many have found each other, " +
				"and a legion needs a majority of them by default. " +
				"A node does not bootstrap if cluster-join has at least twice this many addresses. " +
				"With 1, it does not bootstrap while it fails to join another node in cluster-join",
			group: groupCluster,
			set:   setInt(&c.Cluster.Expect, 1, 1000),
		},
		{
			name: "cluster-secret",
			help: "TEXT: shared secret that authenticates nodes, at least 32 characters; " +
				"required unless the cluster address is loopback, where the user's nodes share a generated one. `cohort secret` generates one",
			group: groupCluster,
			slot:  "secret",
			mask:  maskAll,
			set:   setString(&c.Cluster.Secret),
		},
		{
			name:  "cluster-secret-file",
			help:  "FILE: read cluster-secret from this file, which should be readable only by its owner and group",
			group: groupCluster,
			slot:  "secret",
			set:   p.setSecretFile(&c.Cluster.Secret),
		},
		{
			name:  "cluster-old-secret",
			help:  "TEXT: a second accepted secret, for rotating the cluster secret (see docs/guides/changing-configuration.md)",
			group: groupCluster,
			slot:  "old-secret",
			mask:  maskAll,
			set:   setString(&c.Cluster.OldSecret),
		},
		{
			name:  "cluster-old-secret-file",
			help:  "FILE: read cluster-old-secret from this file, which should be readable only by its owner and group",
			group: groupCluster,
			slot:  "old-secret",
			set:   p.setSecretFile(&c.Cluster.OldSecret),
		},
		{
			name:        "cluster-name",
			help:        "NAME: name of the cluster; it is an input to key derivation",
			group:       groupCluster,
			defaultText: "cohort",
			set:         setName(&c.Cluster.Name),
		},
		{
			name:        "cluster-role",
			help:        "voter|client: a client stores the Raft logs like a voter, but does not vote",
			group:       groupCluster,
			defaultText: "voter",
			set:         p.setRole,
		},
		{
			name: "cluster-reap",
			help: "TIME: how long an unreachable node remains a voter; `cohort forget` removes it immediately. " +
				"A client that is down is removed after 5 minutes, or after this time if it is shorter",
			group:       groupCluster,
			defaultText: "24h",
			set:         setPositiveDuration(&c.Raft.ReapAfter),
		},
		{
			name:        "control-timeout",
			help:        "TIME: heartbeat, election and leader lease timeout of the Raft group that elects lords",
			group:       groupCluster,
			defaultText: "500ms",
			set:         setPositiveDuration(&c.Raft.ControlTimeout),
		},
		{
			name:        "cache-timeout",
			help:        "TIME: heartbeat, election and leader lease timeout of the Raft group that replicates caches",
			group:       groupCluster,
			defaultText: "1s",
			set:         setPositiveDuration(&c.Raft.CacheTimeout),
		},
	}
}

// maxSecretFileSize is the maximum size of a cluster secret file in bytes.
const maxSecretFileSize = 4096

func (p *clusterParser) setJoin(e entry) error {
	for addr := range strings.SplitSeq(e.value, ",") {
		if addr = strings.TrimSpace(addr); addr == "" {
			continue
		}
		if err := checkHostPort(addr, false); err != nil {
			return err
		}
		p.config.Cluster.Join = append(p.config.Cluster.Join, addr)
	}
	return nil
}

// setSecretFile returns a setter that reads a cluster secret from a file.
func (p *clusterParser) setSecretFile(secret *string) func(entry) error {
	return func(e entry) error { return p.readSecretFile(e, secret) }
}

// readSecretFile stores the content of the file that e names in secret, without trailing newlines.
func (p *clusterParser) readSecretFile(e entry, secret *string) error {
	info, err := os.Stat(e.value) // stat first: opening a FIFO would block until it has a writer
	switch {
	case errors.Is(err, os.ErrNotExist):
		return fmt.Errorf("%s does not exist; copy it from another node, or generate a new secret with `cohort secret`", e.value)
	case err != nil:
		return fmt.Errorf("%s %w", e.value, readError(err))
	case !info.Mode().IsRegular():
		return fmt.Errorf("%s is not a regular file", e.value)
	case info.Size() > maxSecretFileSize:
		return fmt.Errorf("%s %w", e.value, errSecretFile)
	}

	data, err := os.ReadFile(e.value)
	if err != nil {
		return fmt.Errorf("%s %w", e.value, readError(err))
	}

	value := strings.TrimRight(string(data), "\r\n")
	if value == "" || strings.ContainsAny(value, "\r\n") {
		return fmt.Errorf("%s %w", e.value, errSecretFile)
	}

	if info.Mode()&0o004 != 0 { // a voter and a gateway on one machine share the file through its group
		p.notice(e.position, "%s: %s is readable by all users; run chmod o-r on it", e.key, e.value)
	}

	*secret = value
	p.config.addSecretFile(e.value)
	p.config.inputs.add("file "+e.value, string(data))
	return nil
}

var errSecretFile = errors.New("must contain exactly one line, the secret")

var errJoinWithoutCluster = errors.New("cluster-join: requires cluster = IP:PORT, or each machine would form its own cluster; " +
	"add cluster = :7400 (:7402 for a gateway node), or remove cluster-join")

// checkConsistency reports combinations of cluster options that are invalid, ineffective or risky. It runs after all
// files and arguments have been applied.
func (p *clusterParser) checkConsistency() {
	c := p.config.Cluster
	if _, bad := p.seen["cluster"]; bad && c.Bind == "" {
		return // the invalid address was already reported
	}

	if c.Bind == "" {
		if len(c.Join) > 0 {
			p.fail(p.seen["cluster-join"], errJoinWithoutCluster)
			return
		}

		for _, name := range []string{"cluster-advertise", "cluster-expect", "cluster-role"} {
			if at, given := p.seen[name]; given {
				p.notice(at, "%s has no effect without cluster = IP:PORT; this is a single-node cluster", name)
			}
		}
		return
	}

	if c.Expect == 0 && !c.Client {
		p.notice(p.seen["cluster"], "without cluster-expect, this node can only join a cluster that other nodes have bootstrapped")
	}

	if c.MaySplit() {
		p.notice(p.seen["cluster-expect"], "cluster-expect = %d but cluster-join has %d addresses; "+
			"this node will not bootstrap a cluster, because the other nodes could bootstrap a second one with its own lord. "+
			"Set cluster-expect to the total number of nodes on every node, or list each node once", c.Expect, len(c.Join))
	}

	if c.Expect == 2 {
		p.notice(p.seen["cluster-expect"], "cluster-expect = 2: if either node fails, there is no lord and no write can commit; "+
			"add a third node, which may have valor 0")
	}
}

func (p *clusterParser) setRole(e entry) error {
	if e.value == "gateway" {
		return fmt.Errorf("%q must be voter or client; did you mean client, which is the role of a gateway node?", e.value)
	}
	return setChoice(&p.config.Cluster.Client, "voter", "client")(e)
}
