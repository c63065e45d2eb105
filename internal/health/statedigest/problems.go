package statedigest

import (
	"fmt"

	"github.com/cohortd/cohort/internal/health/clusterhealth"
)

// Problems describes each difference as a health problem.
func (c *Checker) Problems() (problems []clusterhealth.Problem) {
	for _, d := range c.Differences() {
		p := clusterhealth.Problem{
			Kind: clusterhealth.StateDiffers, Node: c.host.Name(d.Node), Subject: d.Group,
			Cause:  fmt.Sprintf("the state of raft group %s differs from that of the majority at index %d", d.Group, d.Index),
			Remedy: "check the node's memory and disk, move its data directory away, and start it again",
		}
		if !d.Outvoted {
			p.Cause = fmt.Sprintf("the state of raft group %s differs from that of %s at index %d, and no majority agrees with either", d.Group, c.host.Name(d.Other), d.Index)
			p.Remedy = "start all voters with the same version; if the problem remains, choose one node to keep and rebuild the other"
		}
		problems = append(problems, p)
	}
	return problems
}
