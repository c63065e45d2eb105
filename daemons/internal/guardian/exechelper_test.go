package guardian

import (
	"testing"
	"time"

	"github.com/cohortd/cohort/daemons/internal/proc"
	"github.com/cohortd/cohort/daemons/internal/protocol"
	"github.com/cohortd/cohort/internal/sys/clock"
)

// at returns a reading in which all clocks show d.
func at(d time.Duration) clock.Reading { return clock.Reading{Boot: d, Mono: d, Raw: d} }

func TestExecPermitRoundTripAndExpiry(t *testing.T) {
	p := execPermit{since: clock.Reading{Boot: 1, Mono: 2, Raw: 3}, maxAge: -1, oomScoreAdj: -900, nice: -10}
	if got := decodeExecPermit(p.encode()); got != p {
		t.Errorf("decodeExecPermit(encode(%+v)) = %+v", p, got)
	}
	if p.expired(at(time.Hour)) {
		t.Error("a permit without maxAge expired")
	}
	p = execPermit{since: at(time.Second), maxAge: time.Second}
	if p.expired(at(2*time.Second)) || !p.expired(at(2*time.Second+1)) {
		t.Error("the permit does not expire exactly after maxAge")
	}
}

// If two programs had the same rlimit tag, killing one would also kill the other.
func TestRlimitTagsAreDistinct(t *testing.T) {
	marks := []string{hookTag, initTag}
	for i := range protocol.MaxDaemons {
		marks = append(marks, newDaemonRunner(i, protocol.Daemon{}).tag())
	}
	seen := map[uint64]string{}
	for _, tag := range marks {
		b := proc.RlimitTag("0123456789abcdef", tag)
		if other, taken := seen[b]; taken || b>>62 != 1 {
			t.Errorf("%s has rlimit tag %x, which is out of range or shared with %q", tag, b, other)
		}
		seen[b] = tag
	}
}
