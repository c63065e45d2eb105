package router

import (
	"log/slog"
	"testing"
)

func TestDenyRuleWithLookaheadGetsNoticeOnlyIfItAdmitsPathsThatAreNotRewritten(t *testing.T) {
	for pattern, want := range map[string]int{`^/(?!foo/)`: 0, `^(?!/foo/)`: 0, `^/(?!foo/|public/)`: 1} {
		rules := []Rule{
			{Chain: "route", Kind: KindMatch, Test: pattern, Action: "return:404"},
			{Chain: "route", Kind: KindMatch, Test: "^/foo/(.*)", Action: "rewrite:/$1"},
		}
		rt, err := New(rules, Config{}, Builtins(), slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}

		if notices := rt.Notices(); len(notices) != want {
			t.Errorf("%s: notices = %q, want %d", pattern, notices, want)
		}
	}
}
