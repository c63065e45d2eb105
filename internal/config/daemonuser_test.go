package config

import (
	"os"
	"os/user"
	"reflect"
	"strconv"
	"strings"
	"testing"
)

func TestNamingNodeUserChangesNoProgram(t *testing.T) {
	own := strconv.Itoa(os.Geteuid())
	if _, err := user.LookupId(own); err != nil {
		t.Skip("the user has no account")
	}

	cluster := []string{"--cluster=127.0.0.1:7400", "--cluster-expect=1", "--cluster-secret=" + strings.Repeat("0123456789abcdef", 4)}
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
		for i, d := range named.Daemons {
			if before := unnamed.Daemons[i]; d.Command != before.Command || !reflect.DeepEqual(d.ProcAttr, before.ProcAttr) {
				t.Errorf("%s: the daemon changed from %+v to %+v", program, before, d)
			}
		}
	}
}

func TestDaemonsUIDWithoutAccountHasGroupOfSameID(t *testing.T) {
	c, err := loadChecks("--daemons-uid=64123")
	if user := c.DaemonUser.Credential; err != nil || user == nil || user.Uid != 64123 || user.Gid != 64123 {
		t.Errorf("Load = %+v, %v, want user and group 64123", user, err)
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

// The C library truncates an ID to 32 bits, and system calls read the largest one as "unchanged".
func TestIDsOutOfRangeAreRejected(t *testing.T) {
	for _, option := range []string{
		"attach-daemon2 = cmd=true,uid=ID", "attach-daemon2 = cmd=true,uid=ID,gid=1", "attach-daemon2 = cmd=true,uid=1,gid=ID",
		"cron2 = uid=ID,gid=1 true", "daemons-uid = ID", "uid = ID", "gid = ID", "add-gid = ID", "chown-socket = ID", "chown-socket = :ID",
	} {
		for _, id := range []string{"4294967295", "4294967296", "-4294967296", "-1", "18446744073709551616"} {
			text := strings.ReplaceAll(option, "ID", id)
			if _, err := loadInDir(t, text, nil); err == nil || !strings.Contains(err.Error(), strconv.Quote(id)) {
				t.Errorf("%s: got %v, want an error about the ID", text, err)
			}
		}
	}
}
