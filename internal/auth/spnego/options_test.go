package spnego

import (
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/router"
)

func TestArgumentValidation(t *testing.T) {
	path := writeKeytab(t, validEntry)
	t.Setenv("KRB5_KTNAME", "FILE:"+path)
	for _, tt := range []struct {
		args string
		want func(*Backend) bool
	}{
		{"", func(b *Backend) bool {
			return b.service == serviceName{"HTTP", ""} && b.skew == 5*time.Minute && b.realm == ""
		}},
		{"HTTP", func(b *Backend) bool { return b.service == serviceName{"HTTP", ""} }},
		{"HTTP@localhost", func(b *Backend) bool { return b.service == serviceName{"HTTP", "localhost"} }},
		{"keytab=" + path, func(b *Backend) bool { return b.service == serviceName{"HTTP", ""} }},
		{"HTTP@localhost,keytab=" + path, func(b *Backend) bool { return b.service.host == "localhost" }},
		{",keytab=" + path, func(b *Backend) bool { return b.service == serviceName{"HTTP", ""} }},
		{"HTTP,realm=R", func(b *Backend) bool { return b.realm == "R" && !b.stripRealm }},
		{"HTTP,realm=R,strip_realm=1", func(b *Backend) bool { return b.realm == "R" && b.stripRealm }},
		{"HTTP,strip_realm=0,cookie=0,pac_groups=off", func(b *Backend) bool { return !b.stripRealm && b.Cookie == 0 && !b.pacGroups }},
		{"HTTP,cookie=600,pac_groups=1", func(b *Backend) bool { return b.Cookie == 10*time.Minute && b.pacGroups }},
		{"HTTP,replay=60", func(b *Backend) bool { return b.skew == time.Minute }},
		{"HTTP,weak=rc4|des3", func(b *Backend) bool { return len(b.weak) == 2 }},
		{"HTTP", func(b *Backend) bool {
			return b.StripHeader && b.ThrottleOff && b.PanicRejects && b.Cache == 0 && b.NegativeCache == 0
		}},
		{"HTTP,strip=off,throttle=on", func(b *Backend) bool { return !b.StripHeader && !b.ThrottleOff }},
	} {
		b, err := newBackend(tt.args, NewLocalReplayCache(), nil)
		if err != nil || !tt.want(b) {
			t.Errorf("%q gives %+v, %v", tt.args, b, err)
		}
	}

	for args, want := range map[string]string{
		"HTTP@":                            "expected SERVICE@HOST",
		"@localhost":                       "expected SERVICE@HOST",
		"HTTP@a@b":                         "expected SERVICE@HOST",
		"HTTP/localhost":                   "expected SERVICE@HOST",
		"HTTP@local host":                  "expected SERVICE@HOST",
		"HTTP@${HTTP_HOST}":                "contains a variable",
		"HTTP,relm=R":                      "did you mean realm=?",
		"HTTP,color=red":                   "unknown key color=",
		"HTTP,realm":                       "expected KEY=VALUE",
		"HTTP,strip_realm=1":               "requires realm=",
		"HTTP,strip_realm=R":               "must be on or off",
		"HTTP,replay=0":                    "from 1 to 300",
		"HTTP,replay=301":                  "from 1 to 300",
		"HTTP,replay=off":                  "must be a number of seconds",
		"HTTP,weak=des":                    "single DES is not supported",
		"HTTP,weak=":                       "must be rc4, des3",
		"HTTP,cookie=on":                   "cookie=on: must be a number of seconds",
		"HTTP,pac_groups=S-1":              "must be on or off",
		"HTTP,cache=60":                    "does not apply to spnego",
		"HTTP,negative=0":                  "does not apply to spnego",
		"HTTP,stale_if_error=1":            "does not apply to spnego",
		"HTTP,timeout=5":                   "does not apply to spnego",
		"HTTP,strip=perhaps":               "must be on or off",
		"HTTP,keytab=" + path + ",keytab=": "is specified twice",
		"HTTP,unavailable=open":            "must be closed or local",
		"HTTP,keytab=":                     "keytab: ",
		"HTTP@other":                       "no key for HTTP/other",
	} {
		if _, err := newBackend(args, NewLocalReplayCache(), nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is accepted, or refused for another reason: %v, want %q", args, err, want)
		}
	}
}

// Plaintext listeners and weak encryption types each cause a notice.
func TestNotices(t *testing.T) {
	path := writeKeytab(t, validEntry)
	for _, tt := range []struct {
		args  string
		clear []string
		want  []string
	}{
		{"HTTP", nil, nil},
		{"HTTP", []string{":8080", "10.0.0.1:80"}, []string{"spnego: :8080, 10.0.0.1:80 is HTTP without TLS"}},
		{"HTTP,weak=rc4", nil, []string{"weak=rc4: a client with such a ticket"}},
	} {
		rules := []router.Rule{{Chain: "route", Kind: router.KindRun, Action: "spnego:" + tt.args + ",keytab=" + path, Where: "app.ini:1"}}
		s, err := router.Compile(rules, router.Builtins().With(Registry(auth.New(auth.Config{}), nil, tt.clear)), nil)
		if err != nil {
			t.Fatal(err)
		}

		got := s.Notices()
		if len(got) != len(tt.want) {
			t.Errorf("%q: the notices are %q, want %q", tt.args, got, tt.want)
			continue
		}

		for i := range got {
			if !strings.Contains(got[i], tt.want[i]) {
				t.Errorf("%q: the notice is %q, want %q", tt.args, got[i], tt.want[i])
			}
		}
	}
}
