package serving

import (
	"net/http"
	"testing"

	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
)

func TestCGIResponseThatSignalTruncatesIsAbortedAndNotCached(t *testing.T) {
	const (
		header = `printf 'Content-Type: text/html\n'; `
		half   = header + `printf '\nhalf'; `
	)
	for name, c := range map[string]struct {
		script, method, rules string
		want                  int // the status; 0 if the response is aborted
		cached                bool
	}{
		"SIGKILL":  {script: half + "kill -KILL $$"},
		"SIGTERM":  {script: half + "kill -TERM $$"},
		"harakiri": {script: half + "exec sleep 60", rules: "harakiri = 1\n"},
		"no body":  {script: header + `printf '\n'; kill -KILL $$`, rules: "route-run = fixcl:\n", want: 502},

		"exit code":       {script: half + "exit 1", want: 200},
		"success":         {script: half, want: 200, cached: true},
		"complete length": {script: header + `printf 'Content-Length: 4\n\nhalf'; kill -KILL $$`, want: 200},
		"HEAD":            {script: half + "exec yes", method: "HEAD", want: 200},
		"304":             {script: `printf 'Status: 304\n\n'; exec yes`, want: 304},
		"replaced":        {script: half + "exec yes", rules: "response-route = ^/page break:\n", want: 200},
		"closed output":   {script: half + "exec sleep 60 >&-", rules: "harakiri = 1\n", want: 200, cached: true},
	} {
		t.Run(name, func(t *testing.T) {
			dir := gatewaytest.WriteScripts(t, map[string]string{"s.sh": "#!/bin/sh\n" + c.script + "\n"})
			n := newCachingStack(t, "route = ^/lookup cache:key=k\nroute = ^/lookup last:\nroute-run = cachestore:key=k\n"+
				c.rules+"route-run = cgi:"+dir+"/s.sh\n", "", Deps{})

			status := 0
			func() {
				defer func() {
					if p := recover(); p != nil && p != http.ErrAbortHandler {
						panic(p)
					}
				}()
				status = n.requestPage(c.method, "").Code
			}()
			if status != c.want {
				t.Errorf("status = %d, want %d", status, c.want)
			}

			if got := n.outcome("/lookup"); (got != "page 1") != c.cached {
				t.Errorf("the lookup returns %q, want cached = %t", got, c.cached)
			}
		})
	}
}
