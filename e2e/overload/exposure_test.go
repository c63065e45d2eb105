//go:build integration

package overload

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// exchangeLine sends text on a new connection and returns the first line of the reply, or the error.
func exchangeLine(addr, text string) string {
	c, err := net.DialTimeout("tcp", addr, 3*time.Second)
	if err != nil {
		return err.Error()
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(3 * time.Second))
	io.WriteString(c, text)
	line, err := bufio.NewReader(c).ReadString('\n')
	if err != nil {
		return err.Error()
	}
	return line
}

// TestIdleConnectionsDoNotExhaustDescriptors holds 600 connections to each port of a node that has 512 descriptors.
func TestIdleConnectionsDoNotExhaustDescriptors(t *testing.T) {
	t.Parallel()
	const get = "GET /livez HTTP/1.1\r\nHost: a\r\n\r\n"
	upstream := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer upstream.Close()

	_, upstreamPort, _ := net.SplitHostPort(upstream.Listener.Addr().String())
	tlsServer := httptest.NewTLSServer(nil)
	tlsServer.Close()
	cert, key := harness.WriteKeyPair(t, tlsServer.TLS.Certificates[0])
	addr := map[string]string{}
	for name := range strings.FieldsSeq("http https uwsgi stats metrics api memcached forward") {
		addr[name] = testenv.FreeAddr(t)
	}

	c := harness.NewCluster(t, 1, os.Expand(`[cohort]
disable-logging = true
http-socket = ${http}
https = ${https},`+cert+`,`+key+`
socket = ${uwsgi}
http-to = http:127.0.0.1:`+upstreamPort+`
stats = ${stats}
stats-http = true
http-metrics = ${metrics}
api = ${api}
api-token = read:0123456789abcdef0123456789abcdef
cache2 = name=a,items=10
memcached-socket = ${memcached}
legion = web 100
legion-attach-daemon = web sleep 778
legion-forward = web ${forward} `+upstreamPort+"\n", func(name string) string { return addr[name] }), nil)

	n := c.Nodes[0]
	n.HTTP = "" // the option would replace the listeners of the file
	n.Wrapper = []string{"sh", "-c", `ulimit -n 512 && exec "$@"`, "sh"}
	c.StartAll()
	c.WaitReady()

	c.WaitLord()
	addr["cluster"] = n.Gossip
	harness.WaitUntil(t, "the node is ready", func() bool {
		return strings.Contains(exchangeLine(addr["metrics"], "GET /readyz HTTP/1.0\r\n\r\n"), "200")
	})

	for _, flood := range [][2]string{
		{"http", get},
		{"http", ""},
		{"https", "\x16\x03\x01"},
		{"uwsgi", ""},
		{"stats", ""},
		{"metrics", get},
		{"api", ""},
		{"memcached", ""},
		{"forward", ""},
		{"cluster", ""},
	} {
		for range 600 {
			conn, err := net.DialTimeout("tcp", addr[flood[0]], 3*time.Second)
			if err != nil {
				t.Fatalf("connect to %s: %v", flood[0], err)
			}
			defer conn.Close()

			if flood[1] != "" {
				conn.SetDeadline(time.Now().Add(3 * time.Second))
				io.WriteString(conn, flood[1])
			}

			if flood[1] == get {
				if _, err := conn.Read(make([]byte, 4096)); err != nil {
					t.Fatalf("%s stopped responding: %v", flood[0], err)
				}
			}
		}
	}

	for _, probe := range [][3]string{
		{"http", get, " 200"}, {"stats", get, " 200"}, {"metrics", get, " 200"}, {"api", get, " 401"}, {"forward", get, " 200"}, {"memcached", "get a\r\n", "END"},
	} {
		if got := exchangeLine(addr[probe[0]], probe[1]); !strings.Contains(got, probe[2]) {
			t.Errorf("%s replied %q, want %q", probe[0], got, probe[2])
		}
	}

	if open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", n.Cmd.Process.Pid)); err != nil || len(open) > 512-64 {
		t.Errorf("%d descriptors are open (%v), want at least 64 to be free", len(open), err)
	}
	if out, code := c.Cohort("daemons", "--data", n.Data); code != 0 || !strings.Contains(out, "running") {
		t.Errorf("cohort daemons exited with %d: %s", code, out)
	}

	log := n.Log.String()
	if got := strings.Count(log, "connection limit reached"); got != 7 || strings.Contains(log, "too many open files") {
		t.Errorf("%d warnings about the limit, want one for each of 7 servers and no failed system call", got)
	}
}

// TestRequestsInFlightUseTheDescriptorShareAndNoMore holds 250 requests on a node that has 512 descriptors, of which the
// gateway's share is 329.
func TestRequestsInFlightUseTheDescriptorShareAndNoMore(t *testing.T) {
	t.Parallel()
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/download":
			io.Copy(w, zeroBytes(500_000))
		case "/saved":
			io.WriteString(w, "start")
		}
		http.NewResponseController(w).Flush()
		<-r.Context().Done()
	}))
	t.Cleanup(upstream.Close)

	scripts := t.TempDir()
	if err := os.WriteFile(scripts+"/wait", []byte("#!/bin/sh\nprintf '\\nstarted'\nexec sleep 779\n"), 0o755); err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct {
		name, path string
		minServed  int
	}{
		{name: "event streams with 2 descriptors", path: "/events", minServed: 160},
		{name: "buffered responses with 3 descriptors", path: "/download", minServed: 105},
		{name: "saved responses with 3 descriptors", path: "/saved", minServed: 105},
		{name: "CGI scripts with 4 descriptors", path: "/cgi/wait", minServed: 80},
	} {
		t.Run(tt.name, func(t *testing.T) {
			config := fmt.Sprintf("[cohort]\ndisable-logging = true\nhttp-to = %s\ncgi = /cgi=%s\nroute = ^/cgi/ setmodifier1:9\n",
				upstream.Listener.Addr(), scripts)
			config += "route = ^/saved tofile:filename=" + t.TempDir() + "/saved\n"
			c := harness.NewCluster(t, 1, config, nil)
			n := c.Nodes[0]
			n.Wrapper = []string{"sh", "-c", `ulimit -n 512 && exec "$@"`, "sh"}
			c.StartAll()
			c.WaitReady()

			statuses := map[int]int{}
			for range 250 {
				statuses[holdRequest(t, n.HTTP, tt.path)]++
			}
			served := statuses[http.StatusOK]
			refused := statuses[http.StatusServiceUnavailable] + statuses[0]
			if served < tt.minServed || refused == 0 || served+refused != 250 {
				t.Errorf("responses by status: %v; want 200 at least %d times, and then refusals", statuses, tt.minServed)
			}

			time.Sleep(time.Second) // the gateway buffers a response only after the client has paused
			if open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", n.Cmd.Process.Pid)); err != nil || len(open) > 512-128 {
				t.Errorf("%d descriptors are open (%v), want at least 128 to be free", len(open), err)
			}
		})
	}
}

// holdRequest requests path on a new connection, and returns the status, or 0 if the connection was closed instead.
// The body stays unread until the test ends.
func holdRequest(t *testing.T, addr, path string) int {
	t.Helper()
	conn, err := narrowDialer(0).Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })

	conn.SetDeadline(time.Now().Add(harness.WaitTimeout))
	fmt.Fprintf(conn, "GET %s HTTP/1.1\r\nHost: a\r\n\r\n", path)
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if errors.Is(err, syscall.ECONNRESET) || errors.Is(err, io.ErrUnexpectedEOF) {
		return 0
	}
	if err != nil {
		t.Fatalf("GET %s: %v", path, err)
	}
	return resp.StatusCode
}

// TestMonitoringPortsShowNoArguments runs commands that fail and print their secret arguments.
func TestMonitoringPortsShowNoArguments(t *testing.T) {
	t.Parallel()
	stats, metrics := testenv.FreeAddr(t), testenv.FreeAddr(t)
	c := harness.NewCluster(t, 1, `[cohort]
stats = `+stats+`
stats-http = true
http-metrics = `+metrics+`
cron = 0 3 * * * curl -u backup:hunter2 http://127.0.0.1:45199/
cron = 0 4 * * * mysqldump -uroot -phunter3 shop
route-if = equal:${HTTP_X_KEY};hunter4 return:200
cron = 0 5 * * * ls /hunter5
attach-daemon = KEY=hunter6 cat /hunter7
attach-daemon = /missing/program -phunter8
mule = name=m,cmd=head /hunter9
legion = web 100
legion-lord = web cmd:echo hunter10
legion-check = web interval=1s,fall=1,start=1s cmd:ls /hunter11
alarm = page cmd:true hunter12
`, nil)

	c.StartAll()
	c.WaitReady()
	page := func(addr string) string {
		resp, err := http.Get("http://" + addr + "/metrics")
		if err != nil {
			return ""
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		return string(body)
	}

	harness.WaitUntil(t, "the job has run, and the daemons and the check have failed", func() bool {
		c.Cohort("cron", "run", "ls", "--data", c.Nodes[0].Data)
		text := page(stats)
		return strings.Contains(text, `"exit_code"`) && strings.Count(text, `"last_exit"`) == 3 && strings.Contains(text, "legion-check failed")
	})

	for _, text := range []string{page(stats), page(metrics)} {
		if strings.Contains(text, "hunter") || !strings.Contains(text, `"mysqldump"`) || !strings.Contains(text, `"cat"`) {
			t.Errorf("want program names and no arguments, got:\n%s", text)
		}
	}
}
