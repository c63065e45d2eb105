package lease

import "github.com/cohortd/cohort/internal/host"

// RenewalRoute returns the ID of the voter that forwards a renewal attempt, or "" to send it directly to the raft
// leader. Attempts alternate, starting with the leader, so that a network partition between the node self and only the
// leader does not cost the lease (R9).
func RenewalRoute(try int, self string, liveMembers func() []host.Member) string {
	if try%2 == 0 {
		return ""
	}

	var voters []string
	for _, p := range liveMembers() {
		if p.Control == host.Voter && p.Alive && p.ID != self {
			voters = append(voters, p.ID)
		}
	}

	if len(voters) == 0 {
		return ""
	}
	return voters[try/2%len(voters)]
}
