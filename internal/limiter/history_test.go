package limiter

import (
	"slices"
	"testing"
	"time"
)

// The nodes take their readings 2 s apart. A constant 100 requests per second move from one node to the other.
func TestHistorySumsNodesWithoutSpikeAndIsBounded(t *testing.T) {
	runFixture(t, "name=a,rate=1/m", func(t *testing.T, f *fixture) {
		other := newFixture(t, "name=a,rate=1/m")
		peer := connect(f.Limiter, other.Limiter)[1]
		for second := range 2000 {
			switch second % 5 {
			case 0:
				f.recordHistory()
			case 2:
				other.recordHistory()
			}

			time.Sleep(time.Second)
			if second < 1700 {
				f.Policy().limits[0].allowed.Add(100)
			} else {
				other.Policy().limits[0].allowed.Add(100)
			}
			f.Policy().limits[0].refused.Add(2)
		}

		h := f.History(t.Context())
		s := h.Limits[0]
		if len(h.Limits) != 1 || len(s.Allowed) != historySteps || len(f.Policy().limits[0].history.readings) != readingsPerStep*historySteps+1 {
			t.Fatalf("History = %+v from %d readings, want one limit with %d steps", h, len(f.Policy().limits[0].history.readings), historySteps)
		}
		if slices.Min(s.Allowed) < 875 || slices.Max(s.Allowed) > 1125 || slices.Min(s.Refused) != 20 || slices.Max(s.Refused) != 20 {
			t.Errorf("series = %+v, want about 1000 allowed and 20 refused in each step", s)
		}

		peer.Hung = true
		h = f.History(t.Context())
		if len(h.Unreachable) != 1 || h.Unreachable[0].Node != "n2" || h.Limits[0].Allowed[0] != 0 || h.Limits[0].Allowed[60] != 1000 {
			t.Errorf("History = %+v, want only the requests of n1, newest first", h)
		}
	})
}

func TestHistoryOfRestartedNodeAddsOnlyToNewestSteps(t *testing.T) {
	runFixture(t, "name=a,rate=1/m", func(t *testing.T, f *fixture) {
		f.recordHistory()
		time.Sleep(2 * historyStep)
		restarted := newFixture(t, "name=a,rate=1/m")
		connect(restarted.Limiter, f.Limiter)
		restarted.recordHistory()
		time.Sleep(historyStep)
		f.Policy().limits[0].allowed.Add(24)
		restarted.Policy().limits[0].allowed.Add(5)
		got := restarted.History(t.Context()).Limits[0].Allowed
		if len(got) != 3 || got[0] < 13 || got[0]+got[1]+got[2] != 29 {
			t.Errorf("allowed = %v, want the 24 requests of one node spread over three steps, and 5 more in the first", got)
		}
	})
}

func TestHistoryIncludesBurstRightAfterStart(t *testing.T) {
	runFixture(t, "name=a,rate=1/m", func(t *testing.T, f *fixture) {
		f.recordHistory()
		f.Policy().limits[0].allowed.Add(15)
		for _, want := range [][]uint64{{15}, {15}, {0, 15}} {
			time.Sleep(historyStep / readingsPerStep)
			f.recordHistory()
			if got := f.History(t.Context()).Limits[0].Allowed; !slices.Equal(got, want) {
				t.Errorf("allowed = %v, want %v", got, want)
			}
		}
	})
}
