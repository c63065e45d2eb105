package lease

import (
	"time"

	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// RevokeMargin is the time after stop-grace and State.UnlordTime until an unfinished handover is revoked (R3b).
const RevokeMargin = 2 * time.Second

// Timer times one lease for the node that proposes its expiry. Every node runs one, so that a new proposer needs no
// extra wait. The zero value is ready to use.
type Timer struct {
	seen          bool
	renewal       renewalKey
	renewedAt     clock.Reading // t_a: when this node saw that renewal applied (R6)
	handoverEpoch uint64        // latest epoch seen in the Releasing phase
	handoverAt    clock.Reading
	era           uint64
	eraAt         clock.Reading
}

// renewalKey uniquely identifies a renewal. The log index alone does not, because indexes may repeat after a restore.
type renewalKey struct{ era, epoch, index uint64 }

// Observe records when this node first saw each change of the replicated lease state. The caller must read s before
// now. State found at the first observation is timed from that moment, which can only lengthen the wait after a restart
// or a snapshot install (R6).
func (t *Timer) Observe(now clock.Reading, s lord.State) {
	if key := (renewalKey{s.Era, s.Epoch, s.RenewIndex}); !t.seen || key != t.renewal {
		t.renewal = key
		t.renewedAt = now
	}
	if s.Phase == lord.Releasing && t.handoverEpoch != s.Epoch {
		t.handoverEpoch = s.Epoch
		t.handoverAt = now
	}
	if s.EraIndex != t.era || !t.seen {
		t.era = s.EraIndex
		t.eraAt = now
	}
	t.seen = true
}

// Verdict is the command that a Timer finds to be due.
type Verdict uint8

// The verdicts of a Timer.
const (
	Keep Verdict = iota // no command is due
	Expire
	Revoke
)

// Decide returns the command that is due for s, which must be the state last observed, and a reason for the log.
func (t *Timer) Decide(now clock.Reading, s lord.State) (v Verdict, reason string) {
	// The granter uses the slowest clock and the holder the fastest, so a difference only lengthens the wait.
	waited := now.MinSince(t.renewedAt)
	expired := s.Holder != lord.External && waited > s.Timing.ExpiryWait()
	switch {
	case s.Phase == lord.Vacant:
	case s.Phase == lord.Offered:
		// No renewal was committed, so the holder cannot be lord and there is no need to wait for lease expiry (R27).
		if waited >= s.Timing.Offer {
			return Expire, "offer not accepted in time"
		}
	case expired:
		return Expire, "lease expired"
	case s.Phase == lord.Releasing && now.MinSince(t.handoverAt)-s.Timing.StopGrace-RevokeMargin > s.UnlordTime:
		return Revoke, "holder did not stop in time"
	}
	return Keep, ""
}

// InEraWait reports whether grants must wait after a log recovery, because a lord elected in the lost entries may still
// hold a valid lease (R28). A grant in the current era proves that the wait is over. next is the timing of the next
// grant.
func (t *Timer) InEraWait(now clock.Reading, s lord.State, next lord.LeaseTiming) bool {
	if s.EraIndex == 0 || (s.VacancyIndex > s.EraIndex && s.GrantedInEra()) {
		return false
	}
	wait := next.ExpiryWait()
	if s.Epoch != 0 {
		wait = max(wait, s.Timing.ExpiryWait())
	}
	return now.MinSince(t.eraAt) <= wait
}
