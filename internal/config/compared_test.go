package config

import (
	"reflect"
	"slices"
	"testing"

	"github.com/cohortd/cohort/internal/health/configdiff"
)

func TestComparedOmitsWhatIdentifiesNode(t *testing.T) {
	c, err := Load("", []string{
		"--node", "n1", "--data", "/d", "--http11-socket", "127.0.0.1:80", "--env", "PASSWORD=a", "--env", "B=b",
		"--legion", "web 100 bf-cbc:secret", "--legion", "witness 0", "--attach-daemon", "agent",
		"--legion-attach-daemon", "web /bin/app -v", "--legion-attach-daemon", "witness db",
		"--legion-cron", "web 0 3 -1 -1 -1 backup", "--legion-vip", "web 10.0.0.100/24 eth0",
	}, func(string) (string, bool) { return "", false })
	if err != nil {
		t.Fatal(err)
	}

	want := configdiff.Config{
		Legions: map[string][]string{"web": {"daemon app", "cron job backup", "address 10.0.0.100/24"}},
		Options: map[string][]string{
			"http-socket": {""}, "env": {"PASSWORD=a", "B=b"}, "legion": {"web", "witness"}, "attach-daemon": {"agent"},
			"legion-attach-daemon": {"web /bin/app -v", "witness db"}, "legion-cron": {"web 0 3 -1 -1 -1 backup"}, "legion-vip": {"web 10.0.0.100/24 eth0"},
		},
	}

	if got := c.Compared(); !reflect.DeepEqual(got, want) {
		t.Errorf("Compared() = %q, want %q", got, want)
	}
}

func TestExceptionsFromComparisonAreOptionNames(t *testing.T) {
	options := newLoader(nil).options
	for _, name := range slices.Concat(notCompared, listeners) {
		if options[name].name != name {
			t.Errorf("%s is not the main name of an option", name)
		}
	}
}
