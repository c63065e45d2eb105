package config

import (
	"slices"
	"testing"
)

func TestCronJobIsNamedAfterProgramThatFollowsCd(t *testing.T) {
	t.Chdir(t.TempDir())
	for command, want := range map[string]string{
		"cd /srv/shop && ./bin/report --all":   "report",
		"cd /srv&&exec report":                 "report",
		"cd /srv; report":                      "report",
		"cd /srv && cd shop && A=1 report":     "report",
		`cd "/srv/a && b" && report`:           "report",
		`cd '/srv/a; b' && report`:             "report",
		`cd /srv/a\ b && report`:               "report",
		"cd $HOME/shop && report":              "report",
		"cd $(lookup && secret x) && report":   "cd",
		"cd /srv || secret && report":          "cd",
		"cd /srv && PASSWORD='a secret' login": "cd",
		"cd /srv &&":                           "cd",
		"cdrecord x && report":                 "cdrecord",
	} {
		// Load would expand the variables.
		ld := newLoader(func(string) (string, bool) { return "", false })
		ld.apply(ld.options["cron"], entry{key: "cron", value: "@daily " + command})
		ld.parsers.cron.finish()
		if got := ld.config.Crons[0].Name; got != want {
			t.Errorf("%q is named %s, want %s", command, got, want)
		}
	}
}

// The nodes of an earlier release call these jobs cd, cd-2, report, cd-3, backup and own.
func TestRenamedCronJobTakesNoNameAndKeepsItsIdentity(t *testing.T) {
	t.Chdir(t.TempDir())
	c := loadForReload(t, `legion = web 1
legion-cron = web @daily cd /a && report
legion-cron = web @daily cd /b && backup
legion-cron = web @daily report
legion-cron = web @daily cd /c && ./cd
cron2 = legion=web,every=1h,name=backup true
cron2 = legion=web,every=1h,name=own cd /d && report`)

	var names []string
	for _, j := range c.Crons {
		names = append(names, j.Name)
	}
	if want := []string{"report-2", "backup-2", "report", "cd-4", "backup", "own"}; !slices.Equal(names, want) {
		t.Errorf("names = %q, want %q", names, want)
	}

	want := []string{"cron job cd", "cron job cd-2", "cron job report", "cron job cd-3", "cron job backup", "cron job own"}
	if got := c.Compared().Legions["web"]; !slices.Equal(got, want) {
		t.Errorf("compared items = %q, want those of earlier releases, %q", got, want)
	}
	if got := c.Crons[0].Key(); got != "464488776a05d79f" {
		t.Errorf("key = %s; with another one, an upgrade enables the job and loses its history", got)
	}
}
