package router

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
)

func TestAdmitsRunsEachLimitOnceAndRestoresVariables(t *testing.T) {
	var calls []string
	record := func(name string, r *Request) {
		path, _ := r.Var("PATH_INFO")
		calls = append(calls, name+" "+path)
	}

	count := func(args string, s *RuleScope) (Action, error) {
		s.DeclareLimit()
		return func(r *Request) Verdict {
			record(args, r)
			return Next
		}, nil
	}

	registry := Builtins().With(Registry{Actions: map[string]ActionBuilder{"count": count}})
	registry.Handler = func(r *Request) {
		first := r.AdmitsIndex("/doc/", "index.html")
		second := r.AdmitsIndex("/doc/", "index.html")
		if first && second {
			record("handler", r)
		}
	}

	rt, err := New([]Rule{
		{Chain: "route", Test: `\.html$`, Action: "count:file"},
		{Chain: "route", Test: `^/doc/`, Action: "count:directory"},
		{Chain: "route", Test: `\.html$`, Action: "redirect:/elsewhere"},
	}, Config{}, registry, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}

	rt.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/doc/", nil))
	if want := []string{"directory /doc/", "file /doc/index.html", "handler /doc/"}; !slices.Equal(calls, want) {
		t.Errorf("calls = %q, want %q", calls, want)
	}
}
