package main

import (
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
)

func TestAnnounceCronJobsSaysWhatTheDrainDoes(t *testing.T) {
	const waiting = "waiting for cron job backup of legion web; it is stopped if it still runs after "
	for name, tt := range map[string]struct {
		version        string
		hasHolders     bool
		wait, wantWait time.Duration
		want           string
	}{
		"default":                    {versionText(), true, 0, 0, waiting + "1h"},
		"explicit":                   {"v0", false, time.Minute, time.Minute, waiting + "1m"},
		"no wait":                    {versionText(), false, api.NoDrainWait, api.NoDrainWait, "stopping cron job backup"},
		"other version":              {"v0", false, 0, time.Hour, waiting + "1h"},
		"other version with holders": {"v0", true, 0, 0, "warning: the node runs version v0"},
	} {
		s := api.Status{Version: tt.version, Crons: []api.CronJob{
			{Name: "local", Running: 1}, {Name: "idle", Legion: "web"}, {Name: "backup", Legion: "web", Running: 1},
		}}

		var out strings.Builder
		wait := announceCronJobs(&out, s, tt.wait, tt.hasHolders)
		if got := out.String(); wait != tt.wantWait || !strings.HasPrefix(got, tt.want) || strings.Count(got, "\n") != 1 {
			t.Errorf("%s: wait %v and output %q, want %v and %q", name, wait, got, tt.wantWait, tt.want)
		}
	}
}
