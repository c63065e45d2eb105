package config

import (
	"os"
	"os/user"
	"reflect"
	"strconv"
	"strings"
	"testing"
)

func TestNamingNodeUserOnlySilencesNotice(t *testing.T) {
	own := strconv.Itoa(os.Geteuid())
	if _, err := user.LookupId(own); err != nil {
		t.Skip("the user has no account")
	}

	cluster := []string{"--cluster=127.0.0.1:7400", "--cluster-expect=1", "--cluster-secret=" + strings.Repeat("0123456789abcdef", 4)}
	hasNotice := func(c *Config) bool {
		return strings.Contains(strings.Join(c.Notices, "\n"), "runs as the node's user")
	}
	for _, program := range []string{"--app=name=web,cmd=serve", "--module=shop", "--cgi=" + t.TempDir(), "--route=^/a cgi:/bin/true"} {
		load := func(args ...string) *Config {
			c, err := loadChecks(append(args, "--data=/var/lib/cohort", program)...)
			if err != nil {
				t.Fatal(err)
			}
			return c
		}

		unnamed := load(cluster...)
		named := load(append(cluster, "--daemons-uid="+own)...)
		if !hasNotice(unnamed) || hasNotice(named) || hasNotice(load()) {
			t.Errorf("%s: want a notice only on a clustered node without the option, got %q and %q", program, unnamed.Notices, named.Notices)
		}
		for i, d := range named.Daemons {
			if before := unnamed.Daemons[i]; d.Command != before.Command || !reflect.DeepEqual(d.ProcAttr, before.ProcAttr) {
				t.Errorf("%s: the daemon changed from %+v to %+v", program, before, d)
			}
		}
	}
}

func TestInvalidDaemonsUIDIsRejected(t *testing.T) {
	for args, want := range map[string]string{
		"--daemons-uid=":                             "missing value",
		"--daemons-uid=no-such-user":                 "unknown user",
		"--daemons-uid=root --uid=64001 --gid=64001": "remove uid and gid",
	} {
		if _, err := loadChecks(strings.Fields(args)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", args, err, want)
		}
	}
}
