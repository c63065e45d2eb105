package config

import (
	"os"
	"strings"
	"testing"
)

func TestEveryBooleanFlagTakesAnOptionalValue(t *testing.T) {
	ld := newLoader(nil)
	checked := 0
	for name, o := range ld.options {
		if o.kind != kindBool {
			continue
		}
		checked++
		for _, value := range []string{"true", "false", "yes", "No", "on", "off", "1", "0"} {
			if got := ld.parseArgs([]string{"--" + name, value}); len(got) != 1 || got[0].value != value {
				t.Errorf("--%s %s is parsed as %+v", name, value, got)
			}
		}
		for _, next := range []string{"--master", "more.ini"} {
			if got := ld.parseArgs([]string{"--" + name, next}); len(got) != 2 || got[0].value != "" {
				t.Errorf("--%s %s is parsed as %+v", name, next, got)
			}
		}
	}
	if checked == 0 {
		t.Error("found no boolean option")
	}
}

func TestFlagValuesInSeparateArguments(t *testing.T) {
	c, err := Load("", strings.Fields("--log-json true --log-debug --log-debug false --chmod-socket 660 --cache2 name=pages,items=9 --check-cache pages"), os.LookupEnv)
	if err != nil || !c.LogJSON || c.LogDebug {
		t.Errorf("Load = log-json %t, log-debug %t, %v; want true, false, nil", c.LogJSON, c.LogDebug, err)
	}
}

func TestStrayArgumentAdviceFitsTheOption(t *testing.T) {
	for args, want := range map[string]string{
		"--stats-http flase":     `"flase" is not an option; the value of --stats-http is yes or no`,
		"--if-env X --endif yes": `"yes" is not an option; --endif takes no value`,
		"--legion web 100":       `"100" is not an option; if it is part of the value of --legion, put the whole value in quotes`,
		"--master -p":            `"-p" is not an option; use --name value or --name=value`,
	} {
		if _, err := Load("", strings.Fields(args), os.LookupEnv); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Load(%s) = %v, want an error with %s", args, err, want)
		}
	}
}
