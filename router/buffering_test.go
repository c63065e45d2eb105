package router

import (
	"strings"
	"testing"
)

func TestDoNotBufferIsRefusedWhereItHasNoEffect(t *testing.T) {
	for rule, want := range map[string]string{
		"response-route-run = donotbuffer:": "use a route rule",
		"error-route-run = donotbuffer:":    "use a route rule",
		"final-route-run = donotbuffer:":    "use a route rule",
		"route-run = donotbuffer:false":     "expected no arguments",
	} {
		_, err := Compile(parseRules(t, rule), Builtins(), discardLogger)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want %q", rule, err, want)
		}
	}
}

func TestDoNotBufferHasNoticeIfItNeverRuns(t *testing.T) {
	const stream = "route = ^/files/new donotbuffer:"
	for _, tt := range []struct {
		rules  []string
		notice bool
	}{
		{[]string{"route-run = last:", stream}, true},
		{[]string{"route = ^/files last:", "route-run = log:x", stream}, true},
		{[]string{stream, "route-run = last:"}, false},
		{[]string{"route = ^/other last:", stream}, false},
		{[]string{"route = ^/files last:", "route = ^/old rewrite:/files/new", stream}, false},
		{[]string{"route = ^/files goto:files", "route-run = last:", "route-label = files", stream}, false},
	} {
		notices := strings.Join(mustCompile(t, Builtins(), tt.rules...).Notices(), "\n")
		if got := strings.Contains(notices, "do not get past the rule at app.ini:1"); got != tt.notice || (!got && notices != "") {
			t.Errorf("%q: notices %q, want one: %t", tt.rules, notices, tt.notice)
		}
	}
}
