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
		{name: "cluster", help: "IP:PORT: the one port of all traffic between nodes, TCP and UDP; a cluster of one without it", group: groupCluster, set: setAddress(&c.Cluster.Bind, true)},
		{name: "cluster-advertise", help: "IP:PORT: address the other nodes reach this one at", group: groupCluster, defaultText: "that of cluster", set: setAddress(&c.Cluster.Advertise, false)},
		{name: "cluster-join", help: "HOST:PORT,...: where to look for other nodes; the same line may stand on every node", group: groupCluster, kind: kindAddressList, set: p.setJoin},
		{name: "cluster-expect", help: "N: how many nodes there are: a new cluster begins once so many have found each other, and a legion wants the votes of most of them", group: groupCluster, set: setInt(&c.Cluster.Expect, 1, 1000)},
		{name: "cluster-secret", help: "TEXT: what all nodes know and no stranger does, 32 characters or more; needed off loopback. `cohort secret` makes one", group: groupCluster, slot: "secret", mask: maskAll, set: setSecret(&c.Cluster.Secret)},
		{name: "cluster-secret-file", help: "FILE: the same, read from a file that only its owner may read", group: groupCluster, slot: "secret", set: p.setSecretFile},
		{name: "cluster-old-secret", help: "TEXT: a second secret that is accepted, while the nodes get a new one (docs/running.md)", group: groupCluster, mask: maskAll, set: setSecret(&c.Cluster.OldSecret)},
		{name: "cluster-name", help: "NAME: name of the cluster, part of its keys", group: groupCluster, defaultText: "cohort", set: setName(&c.Cluster.Name)},
		{name: "cluster-role", help: "voter|client: a client never votes and keeps no log", group: groupCluster, defaultText: "voter", set: setChoice(&c.Cluster.Client, "voter", "client")},
		{name: "cluster-reap", help: "TIME: how long a node that is lost keeps its vote; `cohort forget` ends that at once", group: groupCluster, defaultText: "24h", set: setPositiveDuration(&c.Raft.Reap)},
		{name: "control-timeout", help: "TIME: heartbeat, election and lease of the group that agrees on lords", group: groupCluster, defaultText: "500ms", set: setPositiveDuration(&c.Raft.ControlTimeout)},
		{name: "cache-timeout", help: "TIME: the same for the group that agrees on caches", group: groupCluster, defaultText: "1s", set: setPositiveDuration(&c.Raft.CacheTimeout)},
		{name: "raft-log", help: "bolt|wal: what the logs are kept in", group: groupCluster, defaultText: "bolt", set: setChoice(&c.Raft.WAL, "bolt", "wal")},
	}
}

// maxSecretFileSize bounds what is read of a secret file.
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

// setSecretFile reads the secret from a file. The last line break is not part of it.
func (p *clusterParser) setSecretFile(e entry) error {
	info, err := os.Stat(e.value) // before it is opened: to open a pipe would wait for its writer
	switch {
	case errors.Is(err, os.ErrNotExist):
		return fmt.Errorf("%s is not there: copy it from another node, or make the first one with `cohort secret`", e.value)
	case err != nil:
		return fmt.Errorf("%s %w", e.value, readError(err))
	case !info.Mode().IsRegular():
		return fmt.Errorf("%s is not a file", e.value)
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
	if info.Mode()&0o044 != 0 {
		p.notice(e.position, "cluster-secret-file: others than its owner may read %s: chmod 600 keeps the secret a secret", e.value)
	}
	p.config.Cluster.Secret = value
	return nil
}

var errSecretFile = errors.New("must hold one line with the secret, and nothing else")

// checkConsistency tells what does not go together.
func (p *clusterParser) checkConsistency() {
	c := p.config.Cluster
	if _, bad := p.seen["cluster"]; bad && c.Bind == "" {
		return // which is told already
	}
	if c.Bind == "" {
		for _, name := range []string{"cluster-advertise", "cluster-join", "cluster-expect", "cluster-role"} {
			if at, given := p.seen[name]; given {
				p.notice(at, "%s does nothing without cluster = IP:PORT: this is a cluster of one", name)
			}
		}
		return
	}
	if c.Expect == 0 && !c.Client {
		p.notice(p.seen["cluster"], "without cluster-expect this node waits for a cluster that others have begun")
	}
	if c.MaySplit() {
		p.notice(p.seen["cluster-expect"], "cluster-expect = %d, and cluster-join has %d addresses: this node begins no new cluster, for the others could begin theirs, each with a lord. "+
			"Write how many nodes there are, the same on each of them", c.Expect, len(c.Join))
	}
	if c.Expect == 2 {
		p.notice(p.seen["cluster-expect"], "cluster-expect = 2: when either node is lost, so are the lord and all writes; a third node, even one of valor 0, cures that")
	}
}
