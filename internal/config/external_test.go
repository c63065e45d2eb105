package config

import (
	"slices"
	"strings"
	"testing"
)

func TestWorkStartedThroughExternalSupervisorGetsNotice(t *testing.T) {
	for line, want := range map[string]string{
		"legion-attach-daemon = jobs docker run --rm jobs":                "daemon docker of legion jobs starts its work through docker,",
		"legion-attach-daemon2 = jobs name=w,cmd=podman run jobs":         "daemon w of legion jobs starts its work through podman,",
		"legion-smart-attach-daemon = jobs a.pid supervisorctl start app": "daemon supervisorctl of legion jobs starts its work through supervisorctl,",
		"legion-lord = jobs cmd:sudo systemctl start app":                 "a lord hook of legion jobs starts its work through systemctl,",
		"legion-cron = jobs @daily docker compose run report":             "cron job docker of legion jobs starts its work through docker,",
		"cron2 = legion=jobs,name=report,hour=3 systemd-run report":       "cron job report of legion jobs starts its work through systemd-run,",

		"legion-lord = jobs cmd:systemctl reload nginx":       "",
		"legion-unlord = jobs cmd:systemctl start app-backup": "",
		"attach-daemon = docker run --rm web":                 "",
		"cron = @daily docker run --rm report":                "",
	} {
		c, err := loadInDir(t, "legion = jobs 1\n"+line, nil)
		if err != nil {
			t.Fatal(err)
		}

		got := slices.DeleteFunc(c.Notices, func(n string) bool { return !strings.Contains(n, "`cohort lock`") })
		if want == "" {
			if len(got)+len(c.LegionNotices) > 0 {
				t.Errorf("%s: notices = %q and %q, want none", line, got, c.LegionNotices)
			}
		} else if len(got) != 1 || !strings.HasPrefix(got[0], "node.ini:3: "+want) || !strings.HasPrefix(c.LegionNotices["jobs"], want) {
			t.Errorf("%s: notices = %q and %q, want %q on line 3", line, got, c.LegionNotices, want)
		}
	}
}
