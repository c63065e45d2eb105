//go:build integration

package gateway

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/testservers"
)

// Each spelling is first sent to gunicorn directly, to confirm that Flask or Django reads the credential from it.
func TestSpellingsThatApplicationsEquateShareOneBudget(t *testing.T) {
	if out, err := exec.Command("/usr/bin/python3", "-c", "import flask, django").CombinedOutput(); err != nil {
		testenv.SkipOrFail(t, fmt.Sprintf("Flask and Django are needed: %v: %s", err, out))
	}
	app := testenv.FreeAddr(t)
	cmd := exec.Command(testenv.RequireProgram(t, "gunicorn"), "--bind", app, "--chdir", "testdata/credentials", "credentials")
	cmd.Env = append(os.Environ(), "PYTHONDONTWRITEBYTECODE=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}

	testservers.Run(t, cmd, func() bool { return harness.AcceptsConnections(app) })
	defer syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // the worker would outlive its master

	cases := []struct {
		key, field, credential string // an empty field means the query string
		spellings              []string
	}{
		{"${HTTP_X_API_KEY}", "X-Api-Key", "abc", []string{"abc", "abc \t", "abc\xa0", "\x85 abc"}},
		{"${HTTP_AUTHORIZATION}", "Authorization", "abc", []string{"Bearer abc", "Bearer   abc", "bearer\tabc", "BEARER \xa0abc\x85"}},
		{"${HTTP_AUTHORIZATION}", "Authorization", "pw", []string{
			"Basic dTpwdw==", "basic  dTpwdw==", "Basic dTpwdx==", "Basic dT pw.dw==", "Basic dTpwdw===",
		}},
		{"${cookie[sid]}", "Cookie", "abc", []string{
			"sid=abc", `sid="abc"`, "sid = abc ;", `sid="\141bc"`, `sid="\abc"`, "sid=abc\u2003", "\u00a0sid=abc", "sid=x; \u00a0sid=abc",
		}},
		{"${qs[k]}", "", "a%z;b", []string{"k=a%25z%3Bb", "%6b=%61%25z%3bb", "k=%61%z%3Bb", "k=a%25z;b", "k=x&k=a%25z%3Bb"}},
	}

	ini := "http-to = http:" + app + "\n"
	for i, c := range cases {
		ini += fmt.Sprintf("limit = name=l%d,rate=1/h,key=%s\nroute = ^/%[1]d limit:l%[1]d\n", i, c.key)
	}
	cluster := harness.NewCluster(t, 1, "[cohort]\n"+ini, nil)
	cluster.StartAll()

	cluster.WaitReady()
	for i, c := range cases {
		for j, spelling := range c.spellings {
			query, line := "", c.field+": "+spelling+"\r\n"
			if c.field == "" {
				query, line = spelling, ""
			}
			request := fmt.Sprintf("GET /%d?%s HTTP/1.1\r\nHost: a\r\n%s\r\n", i, query, line)
			if _, body := sendVerbatim(t, app, request); !slices.Contains(strings.Split(body, "\n"), c.credential) {
				t.Errorf("from %q the application read %q, want %q", spelling, body, c.credential)
			}

			want := []int{http.StatusBadRequest, http.StatusTooManyRequests}
			if j == 0 {
				want = []int{http.StatusOK}
			}
			if status, _ := sendVerbatim(t, cluster.Nodes[0].HTTP, request); !slices.Contains(want, status) {
				t.Errorf("key=%s: %q got %d, want one of %v", c.key, spelling, status, want)
			}
		}
	}
}

// sendVerbatim sends the text of an HTTP/1 request, and returns the status and body of the response.
func sendVerbatim(t *testing.T, addr, request string) (status int, body string) {
	t.Helper()
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	conn.SetDeadline(time.Now().Add(20 * time.Second))
	io.WriteString(conn, request)
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatal(err)
	}

	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(text)
}
