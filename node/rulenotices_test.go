package node

import (
	"os"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/config"
)

func TestCheckReportsLimitsAndLoginsThatRequestsAvoid(t *testing.T) {
	const (
		upstream = "route = ^/v2/ http:127.0.0.1:1\n"
		limit    = "route-run = limit:web\n"
		keySet   = "jwks=https://id.example/,iss=i,aud=a\n"
		login    = "route-run = jwt:" + keySet
		byToken  = "limit = name=token,rate=1/s,key=${HTTP_AUTHORIZATION}\n"
		skipped  = "a.ini:2: route: requests that this rule passes on skip "
	)

	t.Chdir(t.TempDir())
	for text, want := range map[string]string{
		"[cohort]\n" + upstream + limit:                                                              skipped + "the limit: rule at a.ini:3",
		"[cohort]\n" + upstream + login:                                                              skipped + "the jwt: rule at a.ini:3",
		"[cohort]\nroute = ^/dav/ uwsgi:,35,0\n" + limit:                                             skipped,
		"[cohort]\nroute-run = http:127.0.0.1:1\n" + limit:                                           "never runs",
		"[uwsgi]\n" + upstream + limit:                                                               "",
		"[cohort]\n" + limit + upstream:                                                              "",
		"[cohort]\n" + upstream + "route = ^/v1/ limit:web\n":                                        "",
		"[cohort]\nroute = ^/v2/ limit:web\n" + upstream + limit:                                     "",
		"[cohort]\nroute = ^/health last:\n" + limit:                                                 "",
		"[cohort]\nroute = ^/a goto:a\n" + upstream + "route-run = last:\nroute-label = a\n" + limit: "",

		"[cohort]\n" + byToken + login + "route-run = limit:token\n": "key=${jwt[sub]}",
		"[cohort]\n" + byToken + "route-run = limit:token\n" + login: "key=${jwt[sub]}",
		"[cohort]\n" + byToken + "forward-auth-jwt = " + keySet:      "key=${jwt[sub]}",
		"[cohort]\n" + byToken + "route-run = limit:token\n":         "",
	} {
		const rest = "limit = name=web,rate=1/s\napi = 127.0.0.1:9000\napi-token = admin:0123456789abcdef0123456789abcdef\n"
		if err := os.WriteFile("a.ini", []byte(text+rest), 0o600); err != nil {
			t.Fatal(err)
		}
		cfg, err := config.Load("a.ini", nil, func(string) (string, bool) { return "", false })
		if err != nil {
			t.Fatal(err)
		}

		notices, _, err := Check(cfg)
		if err != nil || len(notices) != min(len(want), 1) || !strings.Contains(strings.Join(notices, ""), want) {
			t.Errorf("%snotices %q, error %v; want %q", text, notices, err, want)
		}
	}
}
