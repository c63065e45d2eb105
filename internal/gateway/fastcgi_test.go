package gateway

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/fastcgi"
	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
	"github.com/cohortd/cohort/router"
)

func TestFastCGIStderrIsLoggedAsOutputOfScript(t *testing.T) {
	record := func(kind fastcgi.RecordType, content string) string {
		return string([]byte{1, byte(kind), 0, 1, 0, byte(len(content)), 0, 0}) + content
	}
	upstream := cannedUpstream(t, strings.Repeat(record(fastcgi.Stderr, "PHP Warning: x"), 100)+
		record(fastcgi.Stdout, "Content-Type: text/html\r\n\r\npage")+record(fastcgi.EndRequest, strings.Repeat("\x00", 8)))

	var output strings.Builder
	log := slog.New(slog.NewTextHandler(&output, nil))
	h, err := NewHandlers(Config{}, log)
	if err != nil {
		t.Fatal(err)
	}
	site := gatewaytest.NewRouter(t, h.current.Load().Registry(), router.Config{}, log, "route-run = fcgi:"+upstream)

	start := time.Now().Unix()
	if got := gatewaytest.Do(site, "GET", "/a.php"); got.Body.String() != "page" || site.Stats().Failures != 0 {
		t.Errorf("response %q with %d failures, want the page and none", got.Body, site.Stats().Failures)
	}
	h.warn("another warning")
	maxLines := 10 * int(time.Now().Unix()-start+1)

	got := output.String()
	lines := strings.Count(got, `msg="FastCGI script wrote to stderr"`)
	if lines == 0 || lines > maxLines || strings.Contains(got, "failed") {
		t.Errorf("%d lines of the script in the log:\n%s", lines, got)
	}
	for _, want := range []string{`uri=/a.php text="PHP Warning: x"`, "another warning"} {
		if !strings.Contains(got, want) {
			t.Errorf("the log lacks %q:\n%s", want, got)
		}
	}
}

func TestFastCGIExitStatusMarksResponseAsFailed(t *testing.T) {
	for _, status := range []byte{0, 1} {
		response := fastcgi.AppendRecord(nil, fastcgi.Stdout, []byte("Content-Type: text/html\r\n\r\npage"))
		response = fastcgi.AppendRecord(response, fastcgi.EndRequest, []byte{0, 0, 0, status, 0, 0, 0, 0})

		log := slog.New(slog.DiscardHandler)
		h, err := NewHandlers(Config{}, log)
		must(t, err)
		failed := false
		registry := h.current.Load().Registry().With(router.Registry{Actions: map[string]router.ActionBuilder{
			"observe": func(string, *router.RuleScope) (router.Action, error) {
				return func(r *router.Request) router.Verdict {
					failed = r.MarkedFailed()
					return router.Next
				}, nil
			},
		}})

		site := gatewaytest.NewRouter(t, registry, router.Config{}, log, "route-run = fcgi:"+cannedUpstream(t, string(response)), "final-route-run = observe:")
		if got := gatewaytest.Do(site, "GET", "/a.php"); got.Body.String() != "page" || failed != (status != 0) {
			t.Errorf("exit status %d: response %q, marked as failed: %t", status, got.Body, failed)
		}
	}
}
