package config

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/health"
)

func loadChecks(args ...string) (*Config, error) {
	return Load("", append([]string{"--legion=web 1 bf-cbc:abc"}, args...), func(string) (string, bool) { return "", false })
}

func TestHealthChecksAreParsedWithDefaults(t *testing.T) {
	c, err := loadChecks(
		"--legion-attach-daemon2=web health=http://127.0.0.1/?a=b,cmd=sleep 1,name=api",
		"--attach-daemon2=cmd=sleep 2,health=tcp:[::1]:80,health-interval=1,health-timeout=500ms,health-fall=5,health-rise=1,health-start=0",
		"--legion-check=web cmd:A=b,c test -w /srv",
		"--legion-check=web fall=1,start=5s,required=yes cmd:true",
		"--legion-check=web role=yes cmd:psql")
	if err != nil {
		t.Fatal(err)
	}

	const s = time.Second
	want := []health.Check{
		{Daemon: "api", Target: "http://127.0.0.1/?a=b", Interval: 2 * s, Timeout: 2 * s, Fall: 3, Rise: 2, Start: 30 * s},
		{Daemon: "sleep", Target: "tcp:[::1]:80", Interval: s, Timeout: s / 2, Fall: 5, Rise: 1},
		{Legion: "web", Target: "cmd:A=b,c test -w /srv", Interval: 2 * s, Timeout: 2 * s, Fall: 3, Rise: 2, Start: 30 * s},
		{Legion: "web", Target: "cmd:true", Interval: 2 * s, Timeout: 2 * s, Fall: 1, Rise: 2, Start: 5 * s, Required: true, Label: "2 (true)"},
		{Legion: "web", Target: "cmd:psql", Interval: 2 * s, Timeout: 2 * s, Fall: 3, Rise: 2, Start: 30 * s, Required: true, Role: true, Label: "3 (psql)"},
	}

	if !slices.Equal(c.HealthChecks, want) {
		t.Errorf("got %+v\nwant %+v", c.HealthChecks, want)
	}
}

func TestInvalidHealthChecksAreRejected(t *testing.T) {
	for arg, want := range map[string]string{
		"--attach-daemon2=cmd=a,health=":                        "a check must be",
		"--attach-daemon2=cmd=a,health=tcp:80":                  "tcp:HOST:PORT",
		"--attach-daemon2=cmd=a,health=http://h:99999":          "invalid HTTP check",
		"--attach-daemon2=cmd=a,health-fall=1":                  "health-fall requires health=CHECK",
		"--attach-daemon2=cmd=a,health=cmd:a,health-retry=1":    "valid keys are health-interval",
		"--attach-daemon2=cmd=a,health=cmd:a,health-rise=0":     "health-rise:",
		"--legion-check=web interval=1ms cmd:true":              "at least 100ms",
		"--legion-check=web timeout=0 cmd:true":                 "greater than 0",
		"--legion-check=web required=ye cmd:true":               "use yes or no",
		"--attach-daemon2=cmd=a,health=cmd:a,health-required=1": "only a legion-check",
		"--attach-daemon2=cmd=a,health=cmd:a,health-role=1":     "only a legion-check",
		"--legion-check=web role=primary cmd:true":              "use yes or no",
		"--legion-check=web role=yes,required=no cmd:true":      "implies required=yes",
		"--legion-check=web fall=1":                             "a check must be",
		"--legion-check=web cmd:":                               "missing command",
		"--legion-check=db cmd:true":                            "unknown legion",
	} {
		if _, err := loadChecks(arg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", arg, err, want)
		}
	}
}

func TestRoleCheckIsComparedAndOverridesPreemption(t *testing.T) {
	for preempt, wantNotice := range map[string]bool{"web yes": true, "web no": false, "yes": false} {
		c, err := loadChecks("--legion-preempt="+preempt, "--legion-check=web role=yes cmd:psql")
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Contains(strings.Join(c.Notices, "\n"), "legion-preempt has no effect"); got != wantNotice {
			t.Errorf("legion-preempt = %s: notices = %q", preempt, c.Notices)
		}
		if got := c.Compared().Legions["web"]; !slices.Equal(got, []string{"a role check"}) {
			t.Errorf("the candidates compare %q, want the role check", got)
		}
	}
}
