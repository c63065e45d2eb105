package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestBareVariableInKeyAndEmptyPasswordAreUnsafe(t *testing.T) {
	const (
		limit = "limit = name=a,rate=1/s,key="
		alarm = "alarm = a smtp://mail.test;mail_to=a@b.test;auth_user=u"
	)

	for _, tt := range []struct{ section, line, unsafe, notice string }{
		{"cohort", limit + "HTTP_X_API_KEY", "write a variable as in ${HTTP_X_API_KEY}", ""},
		{"cohort", limit + "${HTTP_HOST}/REMOTE_ADDR", `"REMOTE_ADDR" is constant text`, ""},
		{"cohort", limit + "qs[token]", `"qs[token]" is constant text`, ""},
		{"uwsgi", limit + "HTTP_X_API_KEY", "", "is constant text"},
		{"cohort", limit + "ALL_USERS", "", "is constant text"},
		{"cohort", limit + "HTTP_HOST:${HTTP_HOST}", "", "is constant text"},
		{"cohort", limit + "${HTTP_X_API_KEY}", "", ""},

		{"cohort", alarm + ";auth_pass=", "auth_pass= is empty", ""},
		{"uwsgi", alarm + ";auth_pass= ;subject=s", "auth_pass= is empty", ""},
		{"cohort", "alarm = a https://hook.test/;auth_user=u;auth_pass=", "auth_pass= is empty", ""},
		{"cohort", alarm + ";auth_pass=a", "", ""},
		{"cohort", alarm, "", ""},
	} {
		file := filepath.Join(t.TempDir(), "a.ini")
		if err := os.WriteFile(file, []byte("["+tt.section+"]\n"+tt.line+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		c, err := Load(file, nil, func(string) (string, bool) { return "", false })
		if err != nil {
			t.Fatal(err)
		}

		unsafe := errors.Join(c.Unsafe...)
		if (unsafe == nil) != (tt.unsafe == "") || !strings.Contains(fmt.Sprint(unsafe), tt.unsafe) {
			t.Errorf("[%s] %s: unsafe: %v, want %q", tt.section, tt.line, unsafe, tt.unsafe)
		}
		if got := strings.Contains(fmt.Sprint(c.Notices), "is constant text"); got != (tt.notice != "") {
			t.Errorf("[%s] %s: notices %q, want %q", tt.section, tt.line, c.Notices, tt.notice)
		}
	}
}
