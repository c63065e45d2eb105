//go:build integration

package operations

import (
	"fmt"
	"io"
	"net"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
)

// startWaitingUpgrade starts `cohort upgrade`, and returns once the node waits for the requests in flight. The channel
// receives the output and the exit code.
func startWaitingUpgrade(p *harness.Node, t *testing.T) <-chan string {
	result := make(chan string, 1)
	go func() {
		out, code := p.Cluster.Cohort("upgrade", "--data", p.Data)
		result <- fmt.Sprintf("%s\nexit code %d", out, code)
	}()
	harness.WaitUntil(t, "the upgrade waits", func() bool { return strings.Contains(p.Log.String(), "waiting for in-flight requests") })
	return result
}

func TestUpgradeServesWhileOldRequestsFinish(t *testing.T) {
	t.Parallel()
	p := harness.StartNode(t, plainGateway+startStreamingApp(t).option)
	url := "http://" + p.HTTP

	upload, err := net.Dial("tcp", p.HTTP)
	if err != nil {
		t.Fatal(err)
	}
	defer upload.Close()
	io.WriteString(upload, "POST /upload HTTP/1.1\r\nHost: n\r\nConnection: close\r\nContent-Length: 6\r\n\r\n")
	stream := httpcheck.OpenResponse(t, url+"/events", 200)
	httpcheck.OpenResponse(t, url+"/socket", 101, "Connection", "Upgrade", "Upgrade", "websocket")

	// The upload advances only after each new request, so it is aborted if one of them waits for the stream.
	result := startWaitingUpgrade(p, t)
	for i := range 6 {
		time.Sleep(time.Second)
		httpcheck.OpenResponse(t, url, 200)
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
	p := harness.StartNode(t, ini+"reload-mercy = 100ms\n")

	for i, tt := range []struct{ command, want string }{
		{"reload", `requests +1 aborted`},
		{"upgrade --json", `"aborted_requests": ?1\b`},
		{"upgrade --all --settle 0", `requests: 1 aborted`},
		{"reload --all --settle 0 --json", `"aborted_requests": ?1\b`},
	} {
		harness.WriteFile(t, p.Cluster.File, fmt.Sprintf("%sreload-mercy = %dms\n", ini, 101+i))
		httpcheck.OpenResponse(t, "http://"+p.HTTP+"/events", 200)

		out, code := p.Cluster.Cohort(append(strings.Fields(tt.command), "--data", p.Data)...)
		if code != 0 || !regexp.MustCompile(tt.want).MatchString(out) {
			t.Errorf("%s exited with %d, want %s:\n%s", tt.command, code, tt.want, out)
		}
	}
}

func TestStopSignalCancelsWaitingUpgrade(t *testing.T) {
	t.Parallel()
	app := startStreamingApp(t)
	p := harness.StartNode(t, plainGateway+app.option+"reload-mercy = 60\n")
	status, err := p.Status()
	if err != nil {
		t.Fatal(err)
	}
	stream := httpcheck.OpenResponse(t, "http://"+p.HTTP+"/events", 200)

	result := startWaitingUpgrade(p, t)
	syscall.Kill(status.PID, syscall.SIGTERM)
	if out := <-result; !strings.Contains(out, "the node is stopping") {
		t.Errorf("the upgrade was not canceled:\n%s", out)
	}

	time.Sleep(time.Second) // the shutdown must still wait for the stream
	app.finish(t, stream)
}

func TestUpgradeReportsThatNewRequestsWaited(t *testing.T) {
	t.Parallel()
	p := harness.StartNode(t, plainGateway+startStreamingApp(t).option+"reload-mercy = 2s\n")
	url := "http://" + p.HTTP + "/events"

	httpcheck.OpenResponse(t, url, 200)
	result := startWaitingUpgrade(p, t)
	httpcheck.OpenResponse(t, url, 200)

	if out := <-result; !regexp.MustCompile(`new requests waited .*--lame-duck`).MatchString(out) {
		t.Errorf("want the pause and the advice:\n%s", out)
	}
}
