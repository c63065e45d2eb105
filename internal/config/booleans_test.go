package config

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
)

// wantUnsafeOutsideUWSGI checks that line is unsafe in [cohort], and only a notice in [uwsgi] and in a section that it includes.
// If text is empty, the line must cause neither.
func wantUnsafeOutsideUWSGI(t *testing.T, line, text string) {
	t.Helper()
	for header, isUnsafe := range map[string]bool{
		"[cohort]": true, "[cohort]\nini = :a\n[a]": true, "[uwsgi]": false, "[uwsgi]\nini = :a\n[a]": false,
	} {
		c, err := loadFiles(t, "node.ini", header+"\n"+line+"\n")
		if err != nil {
			t.Errorf("%q %s: %v; a node with data would not restart", header, line, err)
		}

		unsafe := fmt.Sprint(c.Unsafe)
		notices := fmt.Sprint(c.Notices)
		if text == "" {
			if len(c.Unsafe) > 0 || strings.Contains(notices, "yes, true") || strings.Contains(notices, "minute=") {
				t.Errorf("%q %s: unsafe %s, notices %s, want none", header, line, unsafe, notices)
			}
			continue
		}
		if strings.Contains(unsafe, text) != isUnsafe || strings.Contains(notices, text) == isUnsafe {
			t.Errorf("%q %s: unsafe %s, notices %s, want %q once", header, line, unsafe, notices, text)
		}
	}
}

func TestEvictionThatLooksDisabledIsUnsafe(t *testing.T) {
	const cache = "cache2 = name=a,items=5,"
	for _, pair := range []string{"purge_lru=0", "purge_lru=False", "purge_lru=disabled", "lru=off"} {
		wantUnsafeOutsideUWSGI(t, cache+pair, pair+" enables eviction")
	}
	for _, pair := range []string{"purge_lru=1", "lru=yes"} {
		wantUnsafeOutsideUWSGI(t, cache+pair, "")
	}
}

func TestUnknownWordInBooleanIsUnsafe(t *testing.T) {
	const words = "yes, true, on or 1, or no, false, off or 0"
	for _, value := range []string{"no ; later", `"no"`, "n", "disabled", "2"} {
		wantUnsafeOutsideUWSGI(t, "disable-logging = "+value, words)
	}
	wantUnsafeOutsideUWSGI(t, "cron2 = minute=0,unique=n job", words)
	wantUnsafeOutsideUWSGI(t, "attach-daemon2 = cmd=job,control=n", words)

	for _, value := range []string{"", "yes", "True", "ON", "1", "No", "false", "off", "0"} {
		wantUnsafeOutsideUWSGI(t, "disable-logging = "+value, "")
	}
	wantUnsafeOutsideUWSGI(t, "chmod-socket = 660", "")
	wantUnsafeOutsideUWSGI(t, "master = true ; has no effect", "")

	if c, _ := loadFiles(t, "node.ini", "[uwsgi]\nlog-debug = disabled\n"); !c.LogDebug {
		t.Error("[uwsgi] does not keep uWSGI's reading")
	}
}

func TestEveryBooleanOptionRefusesUnknownWord(t *testing.T) {
	for name, o := range newLoader(nil).options {
		if o.kind != kindBool || o.noOp || o.acceptsText {
			continue
		}
		if c, _ := Load("", []string{"--" + name + "=disabled"}, os.LookupEnv); !strings.Contains(fmt.Sprint(c.Unsafe), "not a boolean") {
			t.Errorf("--%s=disabled: unsafe %v, want an error", name, c.Unsafe)
		}
	}
}

func TestCronWithoutMinuteIsUnsafe(t *testing.T) {
	for _, keys := range []string{"day=1,hour=2", "hour=-2", "week=mon", "month=1"} {
		wantUnsafeOutsideUWSGI(t, "cron2 = "+keys+" job", "add minute=0")
	}
	for _, keys := range []string{"hour=2,minute=0", "minute=*,hour=2", "minute=-1,hour=2", "every=1h", "name=a", "hour=*,day=-1"} {
		wantUnsafeOutsideUWSGI(t, "cron2 = "+keys+" job", "")
	}
}

// inJSONAndYAML runs do with each of the two file names. The text of the options must be valid in both formats.
func inJSONAndYAML(t *testing.T, options string, do func(c *Config, err error)) {
	t.Helper()
	for _, file := range []string{"a.json", "a.yaml"} {
		do(loadFiles(t, file, `{"cohort": {`+options+`}}`))
	}
}

func TestNullLeavesOptionUnset(t *testing.T) {
	const options = `"daemons-uid": null, "log-debug": null, "route": [null], "include": null, "node": "a", "node": null, ` +
		`"if-env": "COHORT_NONE", "log-json": true, "else": null, "data": "d", "endif": null, "cluster-name": "null"`
	inJSONAndYAML(t, options, func(c *Config, err error) {
		const want = `["node = a" "data = d" "cluster-name = null"]`
		if got := effect(c, err); !strings.HasPrefix(got, want) || err != nil {
			t.Errorf("got %s, want %s", got, want)
		}
	})

	inJSONAndYAML(t, `"if-env": null, "log-debug": true, "endif": null`, func(c *Config, err error) {
		if err == nil || c.LogDebug {
			t.Errorf("a null condition: log-debug %t, error %v, want an error", c.LogDebug, err)
		}
	})

	if c, err := loadFiles(t, "a.yaml", "cohort:\n  daemons-uid: ~\n  log-debug:\n"); err != nil || c.DaemonUser.Name != "" || !c.LogDebug {
		t.Errorf("got %s, want only log-debug", effect(c, err))
	}
}

func TestBooleanForOtherKindOfOptionIsError(t *testing.T) {
	for _, options := range []string{
		`"daemons-uid": false`, `"daemons-uid": true`, `"uid": false`, `"processes": true`, `"attach-daemon": [false]`, `"log-syslog": false`,
		`"u": false, "daemons-uid": "%(u)"`, `"declare-option": "user=daemons-uid=$1", "user": false`,
	} {
		inJSONAndYAML(t, options, func(_ *Config, err error) {
			if all := flattenErrors(err); len(all) != 1 || !strings.Contains(err.Error(), "not a boolean") {
				t.Errorf("%s: error %v, want one about the boolean", options, err)
			}
		})
	}

	const valid = `"log-debug": true, "log-json": false, "master": true, "log-syslog": true, "attach-daemon": "true", "legion": "web 1", ` +
		`"legion-preempt": false, "legion-failover": true, "check-cache": false, "debug": true, "env": "DEBUG=%(debug)"`
	inJSONAndYAML(t, valid, func(c *Config, err error) {
		if err := errors.Join(err, errors.Join(c.Unsafe...)); err != nil || !c.LogDebug || c.LogJSON || !c.Legions[0].NoPreempt {
			t.Errorf("got %s", effect(c, err))
		}
	})
}

func TestConvertWritesYesForUnknownWord(t *testing.T) {
	writeFiles(t, "a.ini", "[uwsgi]\nlog-debug = n\n")
	c, err := Convert("a.ini", os.LookupEnv)
	if err != nil || !c.Equivalent || !strings.HasSuffix(c.Text, "\nlog-debug = yes\n") || len(c.Remarks) != 1 {
		t.Errorf("Convert = %+v, %v, want yes and a remark", c, err)
	}
}

func TestConvertOmitsNullAndMisplacedBoolean(t *testing.T) {
	writeFiles(t, "a.json", `{"uwsgi": {"log-debug": null, "daemons-uid": false, "node": "a"}}`)
	c, err := Convert("a.json", os.LookupEnv)
	if err != nil {
		t.Fatal(err)
	}
	if !strings.HasSuffix(c.Text, "[cohort]\n;- daemons-uid = 0\nnode = a\n") || len(c.Remarks) != 1 || c.Remarks[0].Action != "lost" {
		t.Errorf("text:\n%sremarks: %+v", c.Text, c.Remarks)
	}
}
