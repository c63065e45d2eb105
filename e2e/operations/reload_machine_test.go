//go:build integration

package operations

import (
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestReloadAppliesGroupsAndTimeZoneOfCronJob(t *testing.T) {
	t.Parallel()
	const (
		ini     = "[cohort]\ncron2 = name=job,hour=3,minute=0,uid=app id -G >groups\n"
		prepare = `echo app:x:64002:64002::/:/bin/sh >passwd; echo staff:x:64005:app >group; cp /usr/share/zoneinfo/UTC localtime
			for f in passwd group localtime; do chmod 644 $f; mount --bind $f /etc/$f; done; unset TZ; exec "$@"`
	)
	c := harness.NewCluster(t, 1, ini, nil)
	harness.RunAsServiceUser(c, harness.UnitCapabilities)
	p := c.Nodes[0]
	p.Wrapper = append([]string{testenv.RequireProgram(t, "unshare"), "--mount", "sh", "-ec", prepare, "sh"}, p.Wrapper...)
	c.StartAll()
	c.WaitReady()

	wantGroups := func(want string) {
		t.Helper()
		c.ExpectCommand(0, "", "cron", "run", "job", "--data", p.Data)
		if got := strings.TrimSpace(c.FileText("groups")); got != want {
			t.Errorf("the job has the groups %q, want %q", got, want)
		}
	}
	p.ReloadWith(ini, "swap")
	wantGroups("64002 64005")

	harness.Output(t, c.Dir, "sh", "-c", "echo staff:x:64005: >group")
	p.ReloadWith(ini, "swap")
	wantGroups("64002")

	harness.Output(t, c.Dir, "cp", "/usr/share/zoneinfo/Asia/Tokyo", "localtime")
	p.ReloadWith(ini, "exec")
	p.WaitAdminOutput("cron --json", `"next_run": ?"[-\d]+T(03:00:00\+09:00|18:00:00Z)"`)
	p.ReloadWith(ini, "swap")
}
