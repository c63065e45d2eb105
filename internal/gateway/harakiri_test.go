package gateway

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/router"
)

// logBuffer collects log output and is safe for concurrent use.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

func (b *logBuffer) logger() *slog.Logger { return slog.New(slog.NewTextHandler(b, nil)) }

// An expired deadline aborts only the affected request, and the log names the responsible option.
func TestDeadlineAbortsOnlyAffectedRequest(t *testing.T) {
	short, long := 100*time.Millisecond, time.Minute
	silent, dir := silentUpstream(t), t.TempDir()
	script := filepath.Join(dir, "sleeps")
	if err := os.WriteFile(script, []byte("#!/bin/sh\nsleep 600\n"), 0o700); err != nil {
		t.Fatal(err)
	}

	for name, tt := range map[string]struct {
		harakiri, whole, silence time.Duration
		actions                  []string
		wantLog                  string
	}{
		"harakiri":      {short, long, long, []string{"http:%s", "proxy:%s", "httpdumb:%s", "uwsgi:%s,0,0", "fcgi:%s", "scgi:%s", "cgi:" + script}, "timeout of 100ms exceeded (harakiri)"},
		"http-harakiri": {long, short, long, []string{"http:%s", "proxy:%s", "uwsgi:%s,0,0", "fcgi:%s", "scgi:%s"}, "timeout of 100ms exceeded (http-harakiri)"},
		"http-timeout":  {0, 0, short, []string{"http:%s", "proxy:%s", "uwsgi:%s,0,0", "fcgi:%s", "scgi:%s"}, "http-timeout exceeded (100ms)"},
		"rule override": {short, 0, long, []string{"harakiri:60"}, ""},
	} {
		for _, action := range tt.actions {
			t.Run(name+" "+action[:strings.Index(action, ":")], func(t *testing.T) {
				t.Parallel()
				cfg := loopbackConfig()
				cfg.Harakiri, cfg.UpstreamTimeout, cfg.CGI.Timeout = tt.whole, tt.silence, long
				if strings.Contains(action, "%s") {
					action = fmt.Sprintf(action, silent)
				}

				log := new(logBuffer)
				site, _ := newSiteWith(t, cfg, router.Config{Harakiri: tt.harakiri}, log.logger(), "route = ^/well return:299", "route-run = "+action)
				_, addr := start(t, cfg, site)
				stuck := make(chan string, 3)
				for range cap(stuck) {
					go func() { stuck <- rawRequestEOF(t, addr, "GET /stuck HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n") }()
				}

				if got := rawRequest(t, "tcp", addr, "GET /well HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 299 ") {
					t.Errorf("concurrent request: got %q", got)
				}
				for range cap(stuck) {
					got := <-stuck
					if want := map[bool]string{true: "404", false: "504"}[tt.wantLog == ""]; !strings.HasPrefix(got, "HTTP/1.1 "+want) {
						t.Errorf("response %q, want %s", got, want)
					}
				}

				if !strings.Contains(log.String(), tt.wantLog) {
					t.Errorf("the log lacks %q: %s", tt.wantLog, log)
				}
			})
		}
	}
}

// A client cannot outlast harakiri by trickling its request body.
func TestHarakiriAppliesWhileReadingBody(t *testing.T) {
	cfg := loopbackConfig()
	for _, framing := range []string{"Content-Length: " + streamedLength, "Content-Length: 100000", "Content-Length: 100", "Transfer-Encoding: chunked"} {
		log := new(logBuffer)
		site, _ := newSiteWith(t, cfg, router.Config{Harakiri: 100 * time.Millisecond}, log.logger(), "route-run = http:"+echoUpstream(t))
		_, addr := start(t, cfg, site)
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}

		c.SetDeadline(time.Now().Add(20 * time.Second))
		fmt.Fprintf(c, "POST / HTTP/1.1\r\nHost: x\r\n%s\r\n\r\n", framing)
		stop := make(chan struct{})
		var sending sync.WaitGroup

		sending.Go(func() {
			for {
				select {
				case <-stop:
					return
				case <-time.After(10 * time.Millisecond):
					io.WriteString(c, "1\r\nx\r\n")
				}
			}
		})

		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil || resp.StatusCode != 408 && resp.StatusCode != 504 {
			t.Errorf("%s: %v, %v, want 408 or 504", framing, resp, err)
		}
		if !strings.Contains(log.String(), "exceeded (harakiri)") {
			t.Errorf("%s: log: %s", framing, log)
		}

		close(stop)
		sending.Wait()
		c.Close()
	}
}
