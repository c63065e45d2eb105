package collect

import (
	"fmt"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/telemetry/stats"
)

// The stats of a daemon in backoff show how long it has been waiting for its restart.
func TestDaemonStatsReportBackoffTime(t *testing.T) {
	now := time.Now()
	for state, want := range map[daemons.State]time.Duration{daemons.Backoff: 3 * time.Second, daemons.Running: 0, daemons.Stopped: 0} {
		if got := Daemon(daemons.Status{State: state, Since: now.Add(-3 * time.Second)}, now).Backoff; got != want {
			t.Errorf("backoff time of a daemon in state %s for 3s = %v, want %v", state, got, want)
		}
	}
}

// countas: names become metric labels, so they must be constant and limited in number.
func TestCountAsValidatesNames(t *testing.T) {
	for args, good := range map[string]bool{"shop": true, "": false, "a b": false, "${REMOTE_ADDR}": false, strings.Repeat("x", 101): false} {
		if _, err := new(Routes).CountAs(args, nil); (err == nil) != good {
			t.Errorf("countas:%s: %v", args, err)
		}
	}
	var routes Routes
	for i := range stats.MaxRoutes + 1 {
		if _, err := routes.CountAs(fmt.Sprint(i), nil); (err == nil) != (i < stats.MaxRoutes) {
			t.Fatalf("name %d: %v", i+1, err)
		}
	}
}

func TestPublicStatusOmitsStoppedJobs(t *testing.T) {
	s := api.Status{Upgrade: &api.UpgradeStatus{StoppedJobs: map[string][]string{"web": {"touch /srv/private"}}}}
	public := PublicStatus(s, path.Base)
	if len(public.Upgrade.StoppedJobs) != 0 || len(s.Upgrade.StoppedJobs) != 1 {
		t.Errorf("public: %+v, original: %+v", public.Upgrade, s.Upgrade)
	}
}
