package main

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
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
		got, rest, _ := strings.Cut(out.String(), "\n")
		if wait != tt.wantWait || !strings.HasPrefix(got, tt.want) {
			t.Errorf("%s: wait %v and output %q, want %v and %q", name, wait, got, tt.wantWait, tt.want)
		}
		if holdsJobs := name == "default"; strings.Contains(rest, "recorded as missed") != holdsJobs || (rest != "" && !holdsJobs) {
			t.Errorf("%s: further output %q", name, rest)
		}
	}
}

func TestDrainNamesEachLaterCronJobOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		backup := api.CronJob{Name: "backup", Legion: "web", Running: 1}
		status := func(context.Context) (api.Status, error) {
			return api.Status{Crons: []api.CronJob{backup, {Name: "local", Running: 1}, {Name: "report", Legion: "web", Running: 1}}}, nil
		}

		var out strings.Builder
		stop := announceLaterCronJobs(t.Context(), &out, status, api.Status{Crons: []api.CronJob{backup}}, 0)
		time.Sleep(time.Minute)
		stop()
		if got, want := out.String(), "also waiting for cron job report of legion web, which has started meanwhile\n"; got != want {
			t.Errorf("output %q, want %q", got, want)
		}
	})
}
