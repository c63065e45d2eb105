package node

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/config"
)

func TestCheckReportsAccessRulesThatAdmitTooMuch(t *testing.T) {
	const ldap = "route-run = ldapauth:R,url=ldap://127.0.0.1;basedn=dc=x;"
	for rules, want := range map[string]string{
		"route = \\.txt$ rewrite:/index\nroute = ^/api/(.*) rewrite:/$1\nroute = ^/private/ basicauth:Private,joe:welcome": "node.ini:2 rewrites the path first",
		"route = ^/private/ basicauth:Private,joe:welcome\nroute = \\.txt$ rewrite:/index":                                 "",
		"route-run = basicauth-next:R,joe:welcome":                                                                         "wrong password",
		"route-run = basicauth-next:R,joe:welcome\nroute-run = basicauth:R,ann:welcome":                                    "",
		ldap + "groupdn=ou=g,dc=x":             "every user is admitted",
		ldap + "groupattr=memberOf":            "every user is admitted",
		ldap + "groupdn=ou=g,dc=x;group=staff": "",
		ldap + "attr=uid":                      "",
	} {
		dir := t.TempDir()
		file := filepath.Join(dir, "node.ini")
		if err := os.WriteFile(file, []byte("[cohort]\n"+rules+"\nhttp-socket = 127.0.0.1:8080\ndata = "+dir+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}

		cfg, err := config.Load(file, nil, func(string) (string, bool) { return "", false })
		if err != nil {
			t.Fatal(err)
		}
		got, _, err := Check(cfg)
		if err != nil || want == "" && len(got) > 0 || want != "" && (len(got) != 1 || !strings.Contains(got[0], want)) {
			t.Errorf("%s: Check = %q, %v; want %q", rules, got, err, want)
		}
	}
}
