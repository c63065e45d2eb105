package legion

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/internal/testenv/memnet"
)

func TestMemberSetForgetsDepartedSenders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		keys := newLegionKeys("one", "blue")
		set, clock := newMemberSet(nodeUUID{}, keys), memnet.NewClock(1, 0)
		announce := func(s *announcementSealer) []byte {
			msg, err := s.seal(sampleAnnouncement.encode())
			if err != nil {
				t.Fatal(err)
			}
			set.merge(msg, clock.Now())
			return msg
		}

		permanent := newSealer(keys, mustUUID(t, nodeA), 1<<32)
		for i := range 500 {
			last := announce(permanent)
			announce(newSealer(keys, mustUUID(t, fmt.Sprintf("00000000-0000-4000-9000-%012d", i)), 1<<32))
			if _, isNew := set.merge(last, clock.Now()); isNew {
				t.Fatal("a replay of a live member's announcement was accepted")
			}
			time.Sleep(time.Minute)
		}

		if len(set.latest) > 12 || len(set.opener.peers) > 12 {
			t.Errorf("the set has %d announcements and %d senders, want those of the last 10 minutes", len(set.latest), len(set.opener.peers))
		}
	})
}
