package config

import (
	"os"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/config/lang"
)

func TestEveryBooleanFlagTakesAnOptionalValue(t *testing.T) {
	ld := newLoader(nil)
	evaluate := func(args ...string) *lang.Result { return lang.Evaluate(lang.Input{Args: args}, ld.vocabulary()) }
	t.Chdir(t.TempDir())
	if err := os.WriteFile("more.ini", []byte("[uwsgi]\nmaster =\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	checked := 0
	for name, o := range ld.options {
		if o.kind != kindBool {
			continue
		}
		checked++

		for _, value := range []string{"true", "false", "yes", "No", "on", "off", "1", "0"} {
			if got := evaluate("--"+name, value).Entries; len(got) != 1 || got[0].Value != value {
				t.Errorf("--%s %s is parsed as %+v", name, value, got)
			}
		}

		for _, next := range []string{"--master", "more.ini"} {
			if got := evaluate("--"+name, next).Entries; len(got) != 2 || got[0].Value != "" {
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

func TestSplitArgsFindsFileAfterBooleanFlag(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("node.conf", nil, 0o600); err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct{ args, path, rest, name string }{
		{"a.ini --master", "a.ini", "--master", "a.ini"},
		{"--log-debug a.ini", "", "--log-debug a.ini", "a.ini"},
		{"--node n1 --ini a.ini b.ini", "", "--node n1 --ini a.ini b.ini", "a.ini"},
		{"--log-debug node.conf b.ini", "node.conf", "--log-debug= b.ini", "node.conf"},
		{"--log-debug=no missing.conf", "missing.conf", "--log-debug=no", "missing.conf"},
		{"--log-debug no node.conf", "node.conf", "--log-debug=no", "node.conf"},
		{"--chmod-socket node.conf", "node.conf", "--chmod-socket=", "node.conf"},
		{"--chmod-socket 660", "", "--chmod-socket 660", "command line"},
		{"--log-debug flase a.ini", "", "--log-debug flase a.ini", "a.ini"},
		{"--enable-threads a.ini --node n1", "a.ini", "--enable-threads= --node n1", "a.ini"},
		{"--fallback-config b.ini a.ini", "", "--fallback-config b.ini a.ini", "a.ini"},
		{"--pidfile node.conf", "", "--pidfile node.conf", "command line"},
	} {
		args := strings.Fields(tt.args)
		path, rest := SplitArgs(args)
		if name := NameOf(args); path != tt.path || strings.Join(rest, " ") != tt.rest || name != tt.name {
			t.Errorf("%s: path %q, rest %q, name %q; want %q, %q, %q", tt.args, path, rest, name, tt.path, tt.rest, tt.name)
		}
	}

	for name, o := range newLoader(nil).options {
		if o.kind != kindBool {
			continue
		}
		for _, file := range []string{"a.ini", "node.conf"} {
			if got := NameOf([]string{"--" + name, file}); got != file {
				t.Errorf("NameOf(--%s %s) = %q", name, file, got)
			}
		}
	}
}
