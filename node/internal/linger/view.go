package linger

import (
	"slices"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/host"
)

// start identifies one start of a node. A node that has stopped may be running again before the wait ends.
type start struct {
	id          string
	incarnation uint64
}

func startOf(m host.Member) start { return start{m.ID, m.Incarnation} }

// renewal is the latest renewal of a lease, and when this node first saw it.
type renewal struct {
	index uint64
	seen  time.Time
}

// view is what a stopping voter knows about the other nodes. It decides whether to wait, and does no I/O.
type view struct {
	began     time.Time
	voters    []host.Member       // of the control group, including this node and those that are down
	holders   []host.Member       // the other live nodes that renew a lease
	running   []host.Member       // the nodes that have just responded, and are not stopping
	renewals  map[uint64]renewal  // by epoch
	deadlines map[start]time.Time // of the stopping nodes: the end of their longest stop
}

func newView(now time.Time) *view { return &view{began: now, deadlines: map[start]time.Time{}} }

// observe updates the voters and the holders. A lease that has not been renewed for its duration does not count: its programs
// have been killed, but there may be no quorum or no granter left to record that.
func (v *view) observe(now time.Time, members []host.Member, grants []lord.State) {
	renewals := map[uint64]renewal{}
	renews := map[string]bool{}
	for _, g := range grants {
		r, known := v.renewals[g.Epoch]
		if !known || r.index != g.RenewIndex {
			r = renewal{index: g.RenewIndex, seen: now}
		}

		renewals[g.Epoch] = r
		if now.Sub(r.seen) < g.Timing.Lease {
			renews[g.Holder] = true
		}
	}

	v.renewals = renewals
	v.voters = filter(members, func(m host.Member) bool { return m.Control == host.Voter })
	v.holders = filter(members, func(m host.Member) bool { return m.Alive && !m.Self && renews[m.ID] })
}

// peersToAsk returns the other live voters and holders that are not yet known to be stopping.
func (v *view) peersToAsk() []host.Member {
	nonvoters := filter(v.holders, func(m host.Member) bool { return m.Control != host.Voter })
	return filter(slices.Concat(v.voters, nonvoters), func(m host.Member) bool {
		_, stopping := v.deadlines[startOf(m)]
		return m.Alive && !m.Self && !stopping
	})
}

// record takes the replies of peersToAsk.
func (v *view) record(now time.Time, replies []host.Reply[api.Status]) {
	v.running = nil
	for _, r := range replies {
		switch {
		case r.Err != nil:
		case r.Value.StopRequested:
			v.deadlines[startOf(r.From)] = now.Add(r.Value.LongestStop)
		default:
			v.running = append(v.running, r.From)
		}
	}
}

// stoppingHolders returns the holders that are stopping, and have not exceeded their stop time.
func (v *view) stoppingHolders(now time.Time) []host.Member {
	return filter(v.holders, func(m host.Member) bool { return now.Before(v.deadlines[startOf(m)]) })
}

func (v *view) runningVoters() []host.Member {
	return filter(v.running, func(m host.Member) bool { return m.Control == host.Voter })
}

// expectsSignal reports whether to wait for the shutdown of a holder that is still running. That is worth it only if the holder
// would otherwise lose the quorum, so the stop of one voter of a healthy cluster is not delayed.
func (v *view) expectsSignal(now time.Time) bool {
	holderRuns := slices.ContainsFunc(v.holders, func(m host.Member) bool { return slices.Contains(v.running, m) })
	quorumRemains := len(v.runningVoters()) > len(v.voters)/2
	return holderRuns && !quorumRemains && now.Sub(v.began) < signalSpread
}

func filter(members []host.Member, keep func(host.Member) bool) []host.Member {
	return slices.DeleteFunc(slices.Clone(members), func(m host.Member) bool { return !keep(m) })
}
