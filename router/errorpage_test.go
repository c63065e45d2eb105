package router

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestErrorPages(t *testing.T) {
	dir := t.TempDir()
	var cfg Config
	for status, name := range map[int]string{403: "forbidden", 404: "lost", 500: "broken"} {
		file := filepath.Join(dir, name)
		cfg.ErrorPages = append(cfg.ErrorPages, ErrorPage{status, file + ".none", "app.ini:1"}, ErrorPage{status, dir, "app.ini:2"}, ErrorPage{status, file, "app.ini:3"})
		if err := os.WriteFile(file, []byte("<p>"+name), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	registry := Builtins()
	registry.Actions["fail"] = func(args string, _ *RuleScope) (Action, error) {
		return func(r *Request) Verdict { return r.Fail(errors.New("no")) }, nil
	}
	registry.Actions["down"] = func(args string, _ *RuleScope) (Action, error) {
		return func(r *Request) Verdict {
			return r.Fail(&StatusError{Status: 503, Detail: "replaced", Err: errors.New("no")})
		}, nil
	}

	rt, err := New(parseRules(t, "route = ^/break break:", "route = ^/fail fail:", "route = ^/down down:", "route = ^/return return:404"), cfg, registry, discardLogger)
	if err != nil {
		t.Fatal(err)
	}
	if n := len(rt.Notices()); n != 3 || !strings.Contains(rt.Notices()[0], "app.ini:1: error-page-") {
		t.Errorf("notices %q, want one for each missing page", rt.Notices())
	}

	for target, want := range map[string]string{
		"/break": "403 text/html <p>forbidden", "/none": "404 text/html <p>lost", "/fail": "500 text/html <p>broken", "/down": "503 text/html <p>broken",
		"/return": "404 text/plain Not Found",
	} {
		got := get(rt, target)
		status, rest, _ := strings.Cut(want, " ")
		kind, body, _ := strings.Cut(rest, " ")
		if got.Result().Status[:3] != status || got.Header().Get("Content-Type") != kind || got.Body.String() != body || got.Header().Get("Content-Length") == "" {
			t.Errorf("%s: %d %v %q, want %s", target, got.Code, got.Header(), got.Body, want)
		}
	}
}
