package configdiff

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
	_ "time/tzdata"

	"github.com/cohortd/cohort/internal/host/hosttest"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestZonesRPCMatchesGolden(t *testing.T) {
	testenv.GoldenRPC(t, zonesMethod.Name, zonesMethod.Call)
}

func TestZoneRulesCompareOffsetsOfNextYear(t *testing.T) {
	for _, tt := range []struct {
		a, b string
		same bool
	}{
		{"UTC", "Etc/UTC", true},
		{"UTC", "Africa/Abidjan", true},
		{"Europe/Berlin", "Europe/Paris", true},
		{"Europe/London", "Europe/Lisbon", true},
		{"UTC", "Europe/London", false}, // equal in winter
		{"Europe/Berlin", "Africa/Lagos", false},
		{"Europe/Athens", "Africa/Cairo", false}, // only the dates of the transitions differ
		{"UTC", "Asia/Tokyo", false},
	} {
		for _, now := range []time.Time{time.Date(2027, 1, 8, 1, 0, 0, 0, time.UTC), time.Date(2040, 7, 1, 1, 0, 0, 0, time.UTC)} {
			rules := func(name string, at time.Time) string {
				zone, err := time.LoadLocation(name)
				if err != nil {
					t.Fatal(err)
				}
				return zoneRules(zone, at)
			}

			if a, b := rules(tt.a, now), rules(tt.b, now.Add(time.Minute)); (a == b) != tt.same {
				t.Errorf("%s has %q and %s has %q, want equal: %t", tt.a, a, tt.b, b, tt.same)
			}
		}
	}
}

// n4 has no job without tz=, and n5 runs a version that does not compare zones.
func TestDifferentTimeZonesAreProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := hosttest.New("n1", "n2", "n3", "n4", "n5")
		zones := []map[string]*time.Location{{"web": time.UTC}, {"web": time.FixedZone("CET", 3600)}, {"web": time.FixedZone("GMT", 0)}, nil}
		var checkers []*Checker
		for i := range zones {
			checkers = append(checkers, NewChecker(nodes[i].Host, func() Config { return Config{Zones: zones[i]} }, func() (never time.Time) { return }))
		}

		c := checkers[0]
		c.Compare(t.Context())
		time.Sleep(grace)
		for _, nodes[1].Hung = range []bool{false, true} {
			c.Compare(t.Context())
			p := c.Problems()
			if len(p) != 1 || p[0].Kind != TimeZoneDiffers || p[0].Node != "n2" || !strings.Contains(p[0].Cause, "between (n1, n3) and (n2)") {
				t.Errorf("problems %+v, want one that names n2", p)
			}
		}

		nodes[1].Hung = false
		zones[1]["web"] = time.UTC
		c.Compare(t.Context())
		if p := c.Problems(); len(p) > 0 {
			t.Errorf("problems %+v after the zones agree", p)
		}
	})
}
