package router

import (
	"iter"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
)

// A rule sees the values published by later rules that match the request, and keeps its own capture groups.
func TestPublishedAfterYieldsLaterMatchingRules(t *testing.T) {
	var ahead func(*Request) iter.Seq[any]
	registry := Builtins().With(Registry{Actions: map[string]ActionBuilder{
		"offer": func(args string, s *RuleScope) (Action, error) {
			s.Publish(args)
			return func(*Request) Verdict { return Next }, nil
		},
		"look": func(args string, s *RuleScope) (Action, error) {
			ahead = s.PublishedAfter()
			group := s.ParseTemplate(args)
			return func(r *Request) Verdict {
				var found []any
				for what := range ahead(r) {
					found = append(found, what)
				}
				if want := []any{"run", "match", "if", "last"}; !slices.Equal(found, want) {
					t.Errorf("PublishedAfter yields %v, want %v", found, want)
				}

				for range ahead(r) {
					break // the iterator must support early exit
				}
				if got := group.Expand(r); got != "ath" {
					t.Errorf("the rule's group is %q, want ath", got)
				}
				return Next
			}, nil
		},
	}})

	rule := func(kind RuleKind, test, action string) Rule {
		return Rule{Chain: "route", Kind: kind, Test: test, Action: action, Where: "app.ini:1"}
	}

	s, err := Compile([]Rule{
		rule(KindRun, "", "offer:before"),
		rule(KindMatch, "^/p(.*)", "look:$1"),
		rule(KindRun, "", "offer:run"),
		rule(KindMatch, "^/(p)ath", "offer:match"),
		rule(KindMatch, "^/other", "offer:no match"),
		rule(KindIf, "equal:${PATH_INFO};/path", "offer:if"),
		rule(KindIfNot, "equal:${PATH_INFO};/path", "offer:if-not"),
		rule(KindRun, "", "offer:last"),
		rule(KindRun, "", "return:200"),
	}, registry, discardLogger)
	if err != nil {
		t.Fatal(err)
	}

	w := httptest.NewRecorder()
	if s.ServeHTTP(w, httptest.NewRequest("GET", "/path", nil)); w.Code != 200 {
		t.Errorf("status = %d, want 200", w.Code)
	}
}

func TestStripHeadersRemovesAllSpellings(t *testing.T) {
	hide := func(_ string, s *RuleScope) (Action, error) {
		s.StripHeaders("Remote-User")
		return func(*Request) Verdict { return Next }, nil
	}

	s, err := Compile([]Rule{
		{Chain: "route", Kind: KindIf, Test: "startswith:${PATH_INFO};/never", Action: "hide:", Where: "app.ini:1"},
		{Chain: "route", Kind: KindRun, Action: "addvar:HTTP_REMOTE_USER=[${HTTP_REMOTE_USER}]", Where: "app.ini:2"},
		{Chain: "route", Kind: KindRun, Action: "send:${HTTP_REMOTE_USER}", Where: "app.ini:3"},
		{Chain: "route", Kind: KindRun, Action: "break:", Where: "app.ini:4"},
	}, Builtins().With(Registry{Actions: map[string]ActionBuilder{"hide": hide}}), discardLogger)
	if err != nil {
		t.Fatal(err)
	}

	req := httptest.NewRequest("GET", "/", nil)
	req.Header = http.Header{"Remote-User": {"root"}, "Remote_user": {"root"}, "REMOTE-USER": {"root"}, "Remote-Users": {"1"}}
	w := httptest.NewRecorder()
	s.ServeHTTP(w, req)
	if w.Body.String() != "[]" || len(req.Header) != 1 {
		t.Errorf("rules see %s, handlers %v", w.Body, req.Header)
	}
}

// Router.Published yields the values of the route rules whose test a request passes.
func TestPublishedYieldsMatchingRules(t *testing.T) {
	registry := Builtins().With(Registry{Actions: map[string]ActionBuilder{"offer": func(args string, s *RuleScope) (Action, error) {
		s.Publish(args)
		return func(*Request) Verdict { t.Error("an action ran"); return Next }, nil
	}}})

	rule := func(table, where string, kind RuleKind, test, action string) Rule {
		return Rule{Chain: table, Kind: kind, Test: test, Action: action, Where: where}
	}

	s, err := Compile([]Rule{
		rule("route", "a:1", KindMatch, "^/private", "offer:first"),
		rule("error-route", "a:2", KindRun, "", "offer:other table"),
		rule("route", "a:3", KindRun, "", "return:200"),
		rule("route", "a:4", KindIf, "equal:${HTTP_HOST};www", "offer:second"),
		rule("route", "a:5", KindMatch, "^/other", "offer:third"),
	}, registry, discardLogger)
	if err != nil {
		t.Fatal(err)
	}

	for url, want := range map[string]string{
		"": "a:1 first a:4 second a:5 third ", "http://www/private/x": "a:1 first a:4 second ", "http://web/other": "a:5 third ", "http://web/": "",
	} {
		var req *http.Request
		if url != "" {
			req = httptest.NewRequest("GET", url, nil)
		}
		got := ""
		for where, what := range s.Published(req) {
			got += where + " " + what.(string) + " "
		}

		if got != want {
			t.Errorf("Published(%q) = %q, want %q", url, got, want)
		}
	}

	for range s.Published(nil) {
		break // the iterator must support early exit
	}
}
