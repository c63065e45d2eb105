package router

import (
	"log/slog"
	"strings"
	"testing"
)

func TestCaptureThatExtendsDirectoryNameGetsNotice(t *testing.T) {
	for rule, want := range map[string]bool{
		`^/w(.*) /srv/w$1`:         true,
		`^/w/(.*) /srv/w$1`:        true,
		`^/w(/?.*) /srv/w$1`:       true,
		`^/w(/a|b) /srv/w$1`:       true,
		`^/(?!x)w(.*) /srv/w$1`:    true,
		`(\w+)$ /srv/w$1`:          true,
		`^/w(/.*) /srv/w$1`:        false,
		`^/w(/.*)?$ /srv/w$1`:      false,
		`^/w(/a|/b|$) /srv/w$1`:    false,
		`^(.*)$ /srv/w$1`:          false,
		`(.*)\.html /srv/w$1`:      false,
		`^/w.* /srv/w$0`:           false,
		`^/w(.*) /srv/w/$1`:        false,
		`^/w(.*) /srv/site-$1`:     false,
		`^/w(.*) /srv${PATH_INFO}`: false,
	} {
		test, dir, _ := strings.Cut(rule, " ")
		rules := []Rule{{Chain: "route", Kind: KindMatch, Test: test, Action: "chdir:" + dir}}
		rt, err := New(rules, Config{}, Builtins(), slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}

		notices := strings.Join(rt.Notices(), "\n")
		if strings.Contains(notices, "need not begin with a slash") != want {
			t.Errorf("%s: notices = %q, want one: %t", rule, notices, want)
		}
	}
}
