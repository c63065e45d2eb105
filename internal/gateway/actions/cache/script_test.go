package cache

import (
	"bufio"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rogpeppe/go-internal/txtar"

	"github.com/cohortd/cohort/router"
)

// TestScripts runs the .txtar scripts of this package and of router. They have these sections:
//
//	-- rules --                   configuration lines; cache2 = NAME[,open] defines a cache
//	-- request wait=2s repeat=3   a request, with an optional delay and repeat count
//	-- want --                    the last response: status line, headers (!Name: means absent), body
//	-- log --                     text that the log must contain by now
func TestScripts(t *testing.T) {
	var files []string
	for _, pattern := range []string{"testdata/*.txtar", "../../../../router/testdata/*.txtar"} {
		found, err := filepath.Glob(pattern)
		if err != nil || len(found) == 0 {
			t.Fatalf("Glob(%q) = %v, %v, want scripts", pattern, found, err)
		}
		files = append(files, found...)
	}

	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txtar"), func(t *testing.T) {
			archive, err := txtar.ParseFile(file)
			if err != nil {
				t.Fatal(err)
			}
			synctest.Test(t, func(t *testing.T) { replay(t, archive) })
		})
	}
}

func replay(t *testing.T, archive *txtar.Archive) {
	var log strings.Builder
	var rt *router.Router
	var got *scriptResponse
	for _, f := range archive.Files {
		name, options, _ := strings.Cut(f.Name, " ")
		switch name {
		case "rules":
			rt = compile(t, string(f.Data), &log)
		case "request":
			got = sendRequest(t, rt, options, string(f.Data))
		case "want":
			if got == nil {
				t.Fatal("want before the first request")
			}
			got.check(t, string(f.Data))
		case "log":
			for line := range strings.Lines(string(f.Data)) {
				if !strings.Contains(log.String(), strings.TrimSpace(line)) {
					t.Errorf("the log lacks %q:\n%s", line, log.String())
				}
			}
		default:
			t.Fatalf("unknown section %q", f.Name)
		}
	}
}

// parseRules parses the subset of the configuration syntax that the scripts use.
func parseRules(text string) (rules []router.Rule, specs []Spec) {
	n := 0
	for line := range strings.Lines(text) {
		n++
		key, value, _ := strings.Cut(strings.TrimSpace(line), " = ")
		if key == "" || strings.HasPrefix(key, "#") {
			continue
		}

		if key == "cache2" {
			name, how, _ := strings.Cut(value, ",")
			specs = append(specs, Spec{Name: name, FailOpen: how == "open", Local: how == "node"})
			continue
		}
		rules = append(rules, parseRule(key, value, fmt.Sprintf("rules:%d", n)))
	}
	return rules, specs
}

func parseRule(key, value, where string) router.Rule {
	rule := router.Rule{Where: where}
	table := strings.Index(key, "route") + len("route")
	rule.Chain, rule.Subject = key[:table], strings.TrimPrefix(key[table:], "-")
	kinds := map[string]router.RuleKind{"if": router.KindIf, "if-not": router.KindIfNot, "run": router.KindRun, "label": router.KindLabel, "status": router.KindStatus}
	if kind, ok := kinds[rule.Subject]; ok {
		rule.Kind, rule.Subject = kind, ""
	}

	switch rule.Kind {
	case router.KindRun:
		rule.Action = value
	case router.KindLabel:
		rule.Test = value
	default:
		rule.Test, rule.Action, _ = strings.Cut(value, " ")
	}
	return rule
}

func compile(t *testing.T, text string, log *strings.Builder) *router.Router {
	t.Helper()
	rules, specs := parseRules(text)
	registry := router.Builtins().With(Registry(newFakeBackend(specs), specs))
	rt, err := router.Compile(rules, registry, slog.New(slog.NewTextHandler(log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	return rt
}

type scriptResponse struct {
	*httptest.ResponseRecorder
	phrase string
}

func (r *scriptResponse) SetPhrase(phrase string) { r.phrase = phrase }

func sendRequest(t *testing.T, rt *router.Router, options, text string) *scriptResponse {
	t.Helper()
	repeat := 1
	for option := range strings.FieldsSeq(options) {
		key, value, _ := strings.Cut(option, "=")
		var err error
		switch key {
		case "wait":
			var d time.Duration
			d, err = time.ParseDuration(value)
			time.Sleep(d)
		case "repeat":
			repeat, err = strconv.Atoi(value)
		default:
			err = fmt.Errorf("unknown option")
		}
		if err != nil {
			t.Fatalf("%s: %v", option, err)
		}
	}

	var a *scriptResponse
	for range repeat {
		header, body, _ := strings.Cut(strings.TrimSuffix(text, "\n"), "\n\n")
		header = strings.ReplaceAll(header, "\n", "\r\n") + "\r\nHost: example.com\r\nContent-Length: " + strconv.Itoa(len(body)) + "\r\n\r\n"
		if body == "" {
			header = strings.Replace(header, "Content-Length: 0\r\n", "", 1)
		}

		req, err := http.ReadRequest(bufio.NewReader(strings.NewReader(header + body)))
		if err != nil {
			t.Fatalf("ReadRequest(%q): %v", header, err)
		}
		req.RemoteAddr = "127.0.0.1:50000"
		a = &scriptResponse{ResponseRecorder: httptest.NewRecorder()}
		rt.ServeHTTP(a, req)
	}
	return a
}

func (r *scriptResponse) check(t *testing.T, want string) {
	t.Helper()
	header, body, _ := strings.Cut(strings.TrimSuffix(want, "\n"), "\n\n")
	lines := strings.Split(header, "\n")
	phrase := r.phrase
	if phrase == "" {
		phrase = http.StatusText(r.Code)
	}

	if got := fmt.Sprintf("%d %s", r.Code, phrase); got != lines[0] {
		t.Errorf("status %q, want %q", got, lines[0])
	}
	for _, line := range lines[1:] {
		name, value, _ := strings.Cut(line, ":")
		if absent, ok := strings.CutPrefix(name, "!"); ok {
			if got := r.Header().Values(absent); len(got) > 0 {
				t.Errorf("header %s: %q, want none", absent, got)
			}
			continue
		}
		if got := strings.Join(r.Header().Values(name), " | "); got != strings.TrimSpace(value) {
			t.Errorf("header %s: %q, want %q", name, got, strings.TrimSpace(value))
		}
	}

	if got := strings.ReplaceAll(r.Body.String(), "\r\n", "\n"); got != body {
		t.Errorf("body %q, want %q", got, body)
	}
	if t.Failed() {
		t.Fatalf("after that request, wanted:\n%s", want)
	}
}
