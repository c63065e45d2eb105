package config

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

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
		Shared: map[string][]string{},
		Timing: map[string][]string{"legion-timing web": nil, "legion-timing witness": nil},
		Zones:  map[string]*time.Location{"web": time.Local},
	}

	if got := c.Compared(); !reflect.DeepEqual(got, want) {
		t.Errorf("Compared() = %+v, want %+v", got, want)
	}
}

func TestExceptionsFromComparisonAreOptionNames(t *testing.T) {
	options := newLoader(nil).options
	for _, name := range slices.Concat(notCompared, listeners, clusterWide, legionWide) {
		if options[name].name != name {
			t.Errorf("%s is not the main name of an option", name)
		}
	}
}

func TestComparedSharesSettingsByItem(t *testing.T) {
	shared := func(options string) map[string][]string {
		var args []string
		for option := range strings.SplitSeq("legion=web 1;legion=db 1;"+options, ";") {
			args = append(args, "--"+option)
		}
		c, err := Load("", args, func(string) (string, bool) { return "", false })
		if err != nil {
			t.Fatal(err)
		}
		return c.Compared().Shared
	}

	const limit = "limit=name=a,rate=1/s"
	for _, tt := range []struct{ a, b, differs string }{
		{limit, "limit=name=b,rate=5/s;limit=rate=1/1s,name=a", ""},
		{limit, "limit=name=a,rate=2/s", "limit a"},
		{limit, limit + ";limit-plan=a name=pro,rate=9/s", "limit a"},
		{"cache2=name=c,items=5", "cache2=name=c,items=5,blocksize=64K,unavailable=open", ""},
		{"cache2=name=c,items=5", "cache2=name=c,items=6", "cache2 c"},
		{"cache2=name=c,items=5,scope=node", "cache2=name=c,items=6,scope=node", ""},
		{"legion-quorum=web 2;legion-quorum=db 1", "legion-quorum=web 3", "legion-quorum web"},
		{"legion-announce=2s", "legion-announce=db 3s;legion-announce=2s", "legion-announce db"},
		{"control-timeout=600ms", "control-timeout=400ms", "control-timeout"},
		{"harakiri=1", "harakiri=2", ""},
	} {
		var differs []string
		b := shared(tt.b)
		for name, values := range shared(tt.a) {
			if other, set := b[name]; set && !slices.Equal(values, other) {
				differs = append(differs, name)
			}
		}
		if got := strings.Join(differs, ", "); got != tt.differs {
			t.Errorf("%s and %s differ in %q, want %q", tt.a, tt.b, got, tt.differs)
		}
	}
}
