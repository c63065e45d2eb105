//go:build integration

package e2e

import (
	"fmt"
	"io"
	"net"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

// startWaitingUpgrade starts `cohort upgrade`, and returns once the node waits for the requests in flight. The channel
// receives the output and the exit code.
func (p *nodeProcess) startWaitingUpgrade(t *testing.T) <-chan string {
	result := make(chan string, 1)
	go func() {
		out, code := p.cluster.cohort("upgrade", "--data", p.data)
		result <- fmt.Sprintf("%s\nexit code %d", out, code)
	}()
	waitUntil(t, "the upgrade waits", func() bool { return strings.Contains(p.log.String(), "waiting for in-flight requests") })
	return result
}

func TestUpgradeServesWhileOldRequestsFinish(t *testing.T) {
	t.Parallel()
	p := startSwapNode(t, plainGateway+startStreamingApp(t).option)
	url := "http://" + p.http

	upload, err := net.Dial("tcp", p.http)
	if err != nil {
		t.Fatal(err)
	}
	defer upload.Close()
	io.WriteString(upload, "POST /upload HTTP/1.1\r\nHost: n\r\nConnection: close\r\nContent-Length: 6\r\n\r\n")
	stream := openResponse(t, url+"/events", 200)
	openResponse(t, url+"/socket", 101, "Connection", "Upgrade", "Upgrade", "websocket")

	// The upload advances only after each new request, so it is aborted if one of them waits for the stream.
	result := p.startWaitingUpgrade(t)
	for i := range 6 {
		time.Sleep(time.Second)
		openResponse(t, url, 200)
		fmt.Fprint(upload, i)
	}

	if text, err := io.ReadAll(upload); !regexp.MustCompile(`(?s)^HTTP/1.1 200 .*\n012345$`).Match(text) {
		t.Errorf("the upload returned %q, %v", text, err)
	}

	out := <-result
	t.Log(out)
	if !regexp.MustCompile(`(?s)requests +1 aborted.*exit code 0`).MatchString(out) {
		t.Error("want one aborted request and exit code 0")
	}
	if _, err := io.ReadAll(stream.Body); err == nil {
		t.Error("the aborted stream looks complete to the client")
	}
}

func TestReloadAndUpgradeReportAbortedRequests(t *testing.T) {
	t.Parallel()
	ini := plainGateway + startStreamingApp(t).option
	p := startSwapNode(t, ini+"reload-mercy = 100ms\n")

	for i, tt := range []struct{ command, want string }{
		{"reload", `requests +1 aborted`},
		{"upgrade --json", `"aborted_requests": ?1\b`},
		{"upgrade --all --settle 0", `requests: 1 aborted`},
		{"reload --all --settle 0 --json", `"aborted_requests": ?1\b`},
	} {
		writeFile(t, p.cluster.file, fmt.Sprintf("%sreload-mercy = %dms\n", ini, 101+i))
		openResponse(t, "http://"+p.http+"/events", 200)

		out, code := p.cluster.cohort(append(strings.Fields(tt.command), "--data", p.data)...)
		if code != 0 || !regexp.MustCompile(tt.want).MatchString(out) {
			t.Errorf("%s exited with %d, want %s:\n%s", tt.command, code, tt.want, out)
		}
	}
}

func TestStopSignalCancelsWaitingUpgrade(t *testing.T) {
	t.Parallel()
	app := startStreamingApp(t)
	p := startSwapNode(t, plainGateway+app.option+"reload-mercy = 60\n")
	status, err := p.status()
	if err != nil {
		t.Fatal(err)
	}
	stream := openResponse(t, "http://"+p.http+"/events", 200)

	result := p.startWaitingUpgrade(t)
	syscall.Kill(status.PID, syscall.SIGTERM)
	if out := <-result; !strings.Contains(out, "the node is stopping") {
		t.Errorf("the upgrade was not canceled:\n%s", out)
	}

	time.Sleep(time.Second) // the shutdown must still wait for the stream
	app.finish(t, stream)
}

func TestUpgradeReportsThatNewRequestsWaited(t *testing.T) {
	t.Parallel()
	p := startSwapNode(t, plainGateway+startStreamingApp(t).option+"reload-mercy = 2s\n")
	url := "http://" + p.http + "/events"

	openResponse(t, url, 200)
	result := p.startWaitingUpgrade(t)
	openResponse(t, url, 200)

	if out := <-result; !regexp.MustCompile(`new requests waited .*--lame-duck`).MatchString(out) {
		t.Errorf("want the pause and the advice:\n%s", out)
	}
}

func TestUpgradeWithApplicationLimitsSecondWait(t *testing.T) {
	t.Parallel()
	testenv.RequireProgram(t, "gunicorn")

	for name, tt := range map[string]struct {
		args        []string
		wantAborted bool
	}{
		"default":             {wantAborted: true},
		"worker-reload-mercy": {args: []string{"--worker-reload-mercy", "60"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newWSGINode(t)
			n.run("probe.ini", append(tt.args, "--wsgi-server", "gunicorn")...)
			sleep := func(seconds int, marker string) <-chan string {
				response := make(chan string, 1)
				go func() { response <- n.request(fmt.Sprintf("/sleep?%d,%s", seconds, marker), strings.NewReader("x")) }()
				waitFor(t, n.log, "the request starts", func() bool { return exists(filepath.Join(n.dir, marker)) })
				return response
			}

			earlier := sleep(4, "earlier")
			result := make(chan string, 1)
			go func() {
				out, _ := n.cohort("upgrade", "--data", "cohort-data/n1") // the checks below fail if the command does
				result <- out
			}()
			waitFor(t, n.log, "the upgrade waits", func() bool { return strings.Contains(n.log.String(), "waiting for in-flight requests") })
			later := sleep(22, "later")

			n.expect(<-earlier, "200 slept")
			start := time.Now()
			out := <-result
			pause := time.Since(start)
			t.Logf("the node paused for %v:\n%s", pause, out)

			response := <-later
			if !tt.wantAborted {
				n.expect(response, "200 slept")
				return
			}

			if pause > 15*time.Second || !regexp.MustCompile(`requests +1 aborted`).MatchString(out) {
				t.Error("want a pause of about 10 s, and one aborted request")
			}
			if !strings.Contains(n.log.String(), "requests=1 grace=10s") {
				t.Error("the log does not name the grace period that expired")
			}
		})
	}
}
