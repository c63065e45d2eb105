package config

import (
	"testing"
	"time"
)

func TestStopGraceDependsOnSettingsAndProtocol(t *testing.T) {
	const (
		leases = "legion = l 100\n"
		uwsgi  = "legion = l 127.0.0.1:4242 100 bf-cbc:abc\n"
	)

	for name, tt := range map[string]struct {
		ini                     string
		planned, urgent, legion time.Duration // in seconds
	}{
		"default":                    {leases, 30, 3, 30},
		"uWSGI's protocol":           {uwsgi, 3, 3, 10},
		"uWSGI's protocol, explicit": {uwsgi + "daemons-stop-grace = 40s\n", 40, 40, 40},
		"short daemons-stop-grace":   {leases + "daemons-stop-grace = 3s\n", 3, 3, 10},
		"long daemons-stop-grace":    {leases + "daemons-stop-grace = 90s\n", 90, 90, 90},
		"stop-grace":                 {leases + "legion-timing = l stop-grace=30s\n", 30, 30, 30},
		"reload-mercy":               {leases + "reload-mercy = 60\n", 60, 60, 60},
	} {
		t.Run(name, func(t *testing.T) {
			c, err := loadAppServer(t, tt.ini+"legion-attach-daemon = l worker\n")
			if err != nil {
				t.Fatal(err)
			}

			d := c.Daemons[0]
			got := [3]time.Duration{d.PlannedGrace(), d.UrgentGrace(), c.Legions[0].Timing.StopGrace}
			want := [3]time.Duration{tt.planned * time.Second, tt.urgent * time.Second, tt.legion * time.Second}
			if got != want {
				t.Errorf("planned, urgent and legion's grace = %v, want %v", got, want)
			}
		})
	}
}

func TestLongestStopIncludesDefaultGraceOfLegionAndLocalDaemon(t *testing.T) {
	c, err := loadAppServer(t, "legion = l 100\nattach-daemon = worker\n")
	if err != nil {
		t.Fatal(err)
	}
	if got := c.LongestStop(); got < 70*time.Second {
		t.Errorf("LongestStop = %v, want at least 10 s for requests, 30 s for the legion and 30 s for the daemon", got)
	}
}
