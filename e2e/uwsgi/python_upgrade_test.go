//go:build integration

package uwsgi

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestUpgradeWithApplicationLimitsSecondWait(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "gunicorn")

	for name, tt := range map[string]struct {
		args        []string
		wantAborted bool
	}{
		"default":             {wantAborted: true},
		"worker-reload-mercy": {args: []string{"--worker-reload-mercy", "60"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newWSGINode(t)
			n.run("probe.ini", append(tt.args, "--wsgi-server", "gunicorn")...)
			sleep := func(seconds int, marker string) <-chan string {
				response := make(chan string, 1)
				go func() { response <- n.request(fmt.Sprintf("/sleep?%d,%s", seconds, marker), strings.NewReader("x")) }()
				harness.WaitFor(t, n.log, "the request starts", func() bool { return harness.Exists(filepath.Join(n.Dir, marker)) })
				return response
			}

			earlier := sleep(4, "earlier")
			result := make(chan string, 1)
			go func() {
				out, _ := n.Cohort("upgrade", "--data", "cohort-data/n1") // the checks below fail if the command does
				result <- out
			}()
			harness.WaitFor(t, n.log, "the upgrade waits", func() bool { return strings.Contains(n.log.String(), "waiting for in-flight requests") })
			later := sleep(22, "later")

			n.expect(<-earlier, "200 slept")
			start := time.Now()
			out := <-result
			pause := time.Since(start)
			t.Logf("the node paused for %v:\n%s", pause, out)

			response := <-later
			if !tt.wantAborted {
				n.expect(response, "200 slept")
				return
			}

			if pause > 15*time.Second || !regexp.MustCompile(`requests +1 aborted`).MatchString(out) {
				t.Error("want a pause of about 10 s, and one aborted request")
			}
			if !strings.Contains(n.log.String(), "requests=1 grace=10s") {
				t.Error("the log does not name the grace period that expired")
			}
		})
	}
}
