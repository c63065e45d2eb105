//go:build integration

package gateway

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/gateway/cgi"
	"github.com/cohortd/cohort/internal/gateway/gatewaytest"
)

// A script and its children are killed when the client disconnects or the script produces no output in time.
func TestCGIScriptIsKilledOnDisconnectOrTimeout(t *testing.T) {
	dir := gatewaytest.WriteScripts(t, map[string]string{
		"run.sh": "#!/bin/sh\ntrap '' TERM\nsh -c 'trap \"\" TERM; echo $$ >child; while :; do sleep 1; done' &\nwhile ! test -s child; do sleep 0.01; done\nprintf 'X-A: b\\n\\nbegun\\n'\nwait\n",
	})
	cfg := loopbackConfig()
	cfg.Modifier1, cfg.CGI = 9, cgi.Config{Dirs: []cgi.Dir{{Path: dir}}}

	for name, timeout := range map[string]time.Duration{"client disconnects": time.Hour, "no output": 100 * time.Millisecond} {
		os.Remove(filepath.Join(dir, "child"))
		cfg.CGI.Timeout = timeout
		if timeout < time.Second {
			cfg.CGI.Timeout = 5 * time.Second // long enough for the script to start on a slow machine
		}

		site, _ := newSite(t, cfg)
		g, addr := start(t, cfg, site)
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}

		io.WriteString(c, "GET /run.sh HTTP/1.1\r\nHost: x\r\n\r\n")
		in := bufio.NewReader(c)
		if resp, err := http.ReadResponse(in, nil); err != nil || resp.StatusCode != 200 {
			t.Fatalf("%s: %v, %v", name, resp, err)
		}

		if timeout == time.Hour {
			c.Close()
		} else if _, err := io.Copy(io.Discard, in); err != nil {
			t.Errorf("%s: connection failed with %v", name, err)
		}

		g.running.Wait()
		c.Close()
		text, err := os.ReadFile(filepath.Join(dir, "child"))
		pid, bad := strconv.Atoi(strings.TrimSpace(string(text)))
		if err != nil || bad != nil {
			t.Fatalf("%v, %v", err, bad)
		}

		for deadline := time.Now().Add(time.Minute); !hasExited(pid); time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("%s: child process %d of the script is still running", name, pid)
			}
		}
	}
}
