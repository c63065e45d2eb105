package config

import (
	"strings"
	"testing"
	"time"
)

const clusterLines = "cluster = 10.0.0.1:7400\ncluster-expect = 3\ncluster-secret = " + testSecret + "\n"

func unsafeTexts(c *Config) (texts []string) {
	for _, err := range c.Unsafe {
		texts = append(texts, err.Error())
	}
	return texts
}

func TestConfigurationThatRunsTwoCopiesIsUnsafe(t *testing.T) {
	const (
		legion = "legion = db 1\n"
		docker = "legion-attach-daemon = db docker run --rm db\n"
		lord   = "legion-lord = db cmd:mount /srv/db\n"
		unlord = "legion-unlord = db cmd:umount /srv/db\n"
		choose = "legion-on-stop-failure = db block to make the next lord wait, or legion-on-stop-failure = db continue"
	)
	for lines, want := range map[string]string{
		clusterLines + legion + docker: "daemon docker of legion db starts its work through docker",
		clusterLines + legion + "legion-attach-daemon2 = db cmd=sudo systemctl start --wait db": "through systemctl",
		clusterLines + legion + docker + "legion-unlord = db log:bye":                           "add a legion-unlord hook",
		clusterLines + legion + docker + unlord:                                                 "",
		clusterLines + legion + "attach-daemon = docker run --rm web":                           "",
		clusterLines + legion + "legion-lord = db cmd:systemctl restart haproxy":                "",
		clusterLines + legion + "legion-cron = db @daily docker run --rm report":                "",
		legion + docker: "",

		clusterLines + legion + lord + unlord:                                                        choose,
		clusterLines + legion + lord + unlord + "legion = web 1\nlegion-on-stop-failure = web block": choose,
		clusterLines + legion + lord + unlord + "legion-on-stop-failure = db continue":               "",
		clusterLines + legion + lord + unlord + "legion-on-stop-failure = block":                     "",
		clusterLines + legion + lord + "legion-unlord = db log:bye":                                  "",
		clusterLines + "legion = db 10.0.0.1:4242 1 bf-cbc:abc\n" + lord + unlord:                    "",
		legion + lord + unlord: "",

		"cluster-expect = 3": "cluster-expect: requires cluster = IP:PORT",
		"cluster-expect = 1": "",
	} {
		c, err := loadInDir(t, lines, nil)
		got := strings.Join(unsafeTexts(c), "\n")
		if err != nil || !strings.Contains(got, want) || (want == "" && got != "") {
			t.Errorf("%q: error %v, unsafe %q, want %q", lines, err, got, want)
		}
	}
}

func TestBlockImpliesCleanupTime(t *testing.T) {
	const unlord = "legion-unlord = db cmd:umount /srv/db\n"
	for lines, want := range map[string]time.Duration{
		unlord + "legion-on-stop-failure = db block":                                    10 * time.Second,
		unlord + "legion-on-stop-failure = block\nlegion-timing = db lease=6s":          10 * time.Second,
		unlord + "legion-timing = db cleanup=3s\nlegion-on-stop-failure = block":        3 * time.Second,
		unlord + "legion-on-stop-failure = block\nlegion-timing = db cleanup=0":         0,
		unlord + "legion-on-stop-failure = block\nlegion-on-stop-failure = db continue": 0,
		"legion-on-stop-failure = db block":                                             10 * time.Second,
		"legion-on-stop-failure = block":                                                0,
	} {
		c, err := loadInDir(t, "legion = db 1\n"+lines, nil)
		if err != nil || c.Legions[0].Timing.Cleanup != want {
			t.Errorf("%q: cleanup = %v, %v, want %v", lines, c.Legions[0].Timing.Cleanup, err, want)
		}
	}
}

func TestMountCheckIsRequiredWithoutLordHooks(t *testing.T) {
	for lines, want := range map[string]string{
		"legion-check = db cmd:mountpoint -q /srv/data":                                        "2 (mountpoint)",
		"legion-check = db fall=2 cmd:/usr/bin/findmnt /srv/data":                              "2 (findmnt)",
		"legion-check = db cmd:test -d /srv && timeout 1 mountpoint -q /srv":                   "2 (test)",
		"legion-check = db cmd:mountpoint -q /srv\nlegion-lord = db log:lord":                  "2 (mountpoint)",
		"legion-check = db cmd:mountpoint -q /srv\nlegion = web 1\nlegion-lord = web cmd:true": "2 (mountpoint)",
		"legion-check = db cmd:mountpoint -q /srv\nlegion-lord = db cmd:mount /srv":            "",
		"legion-check = db required=no cmd:mountpoint -q /srv/data":                            "",
		"legion-check = db cmd:test -e /srv/mountpoint":                                        "",
	} {
		c, err := loadInDir(t, "legion = db 1\nlegion-check = db cmd:true\n"+lines, nil)
		if err != nil {
			t.Fatal(err)
		}

		other, check := c.HealthChecks[0], c.HealthChecks[1]
		if other.Required || check.Required != (want != "") || check.Label != want {
			t.Errorf("%q: checks = %+v, want the second to be required with the label %q", lines, c.HealthChecks, want)
		}
	}
}
