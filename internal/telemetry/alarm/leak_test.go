package alarm

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/telemetry/alarm/report"
)

// newManager returns a Manager with one alarm, which uses the real network and real processes.
func newManager(t *testing.T, definition string, logs io.Writer) *Manager {
	t.Helper()
	return New(parseConfig(t, definition), Deps{Log: slog.New(slog.NewTextHandler(logs, nil)), Node: "n1", WorkDir: t.TempDir()})
}

func TestCommandReceivesOneLineWithoutControlCharacters(t *testing.T) {
	mgr := newManager(t, `a cmd:cat >out; echo "$COHORT_EVENT" "$#" >>out`, io.Discard)
	mgr.alarms[0].deliver(t.Context(), t.Context(), report.Event{
		Kind:    "5xx\nx",
		Text:    "é\r\nforged\x1b[2J\x00\x7f\u0085\u2028\x9b",
		Request: &report.Request{Method: "GET", URL: "/a\nb", Client: "c\rd"},
	})

	got, err := os.ReadFile(filepath.Join(mgr.deps.WorkDir, "out"))
	if want := "é  forged [2J    \ufffd [GET /a b from c d]\n5xx x 0\n"; err != nil || string(got) != want {
		t.Errorf("the command received %q, %v, want %q", got, err, want)
	}
}

func TestCertificateIsVerifiedUnlessSSLInsecureIsTrue(t *testing.T) {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	server.StartTLS()
	defer server.Close()

	for word := range strings.FieldsSeq("0 false no off OFF") {
		err := newManager(t, "a "+server.URL+";ssl=1;ssl_insecure="+word, io.Discard).Test(t.Context(), "a")
		if err == nil || !strings.Contains(err.Error(), "certificate") {
			t.Errorf("ssl_insecure=%s: Test = %v, want a certificate error", word, err)
		}
	}
	for word := range strings.FieldsSeq("1 true yes on True") {
		if err := newManager(t, "a "+server.URL+";ssl_insecure="+word, io.Discard).Test(t.Context(), "a"); err != nil {
			t.Errorf("ssl_insecure=%s: Test = %v", word, err)
		}
	}
}

func TestParseRejectsInvalidBooleanSettings(t *testing.T) {
	for text, want := range map[string]string{
		"a https://h;ssl_insecure=flase":                 "ssl_insecure: invalid value",
		"a https://h;ssl_insecure=":                      "ssl_insecure: invalid value",
		"a sentry:https://k@h/42;ssl_insecure=never":     "ssl_insecure: invalid value",
		"a smtp:h;mail_to=a@b;ssl=starttls":              "ssl: invalid value",
		"a http://h;ssl=1":                               "requires an https:// URL",
		"a curl:HTTP://h;ssl=yes":                        "requires an https:// URL",
		"a airbrake:http://h;apikey=k;projectid=1;ssl=1": "requires an https:// URL",
	} {
		if _, err := Parse(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Parse(%q) = %v, want ...%s", text, err, want)
		}
	}
	parseConfig(t, "a http://h;ssl=off", "a smtp:h;mail_to=a@b;ssl=on")
}

func TestDeliveryErrorHidesWebhookURL(t *testing.T) {
	const (
		target    = "/services/T01/bot7:SECRETinPATH?k=SECRETinQUERY"
		badStatus = "HTTP/1.1 404 Not Found\r\n\r\n"
	)
	stopped, stop := context.WithCancel(t.Context()) // prevents retries
	stop()

	for name, response := range map[string]string{
		"body":      badStatus + "cannot POST " + target,
		"JSON":      badStatus + strings.ReplaceAll(target, "/", `\/`),
		"escaped":   badStatus + url.QueryEscape(target),
		"truncated": badStatus + strings.Repeat("x", 190) + " SECRETinPATH",
		"password":  badStatus + "SECRETofUSER is wrong",
		"reason":    "HTTP/1.1 404 " + target + "\r\n\r\n",
		"not HTTP":  "SECRETinPATH\r\n\r\n",
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
				io.WriteString(conn, response)
				conn.Close()
			}
		}))

		var logs strings.Builder
		mgr := newManager(t, "a "+server.URL+target+";auth_user=u;auth_pass=SECRETofUSER", &logs)
		testErr := mgr.Test(t.Context(), "a") // the API responds with this error
		mgr.alarms[0].deliver(stopped, t.Context(), badGateway())
		server.Close()

		for where, text := range map[string]string{"API": fmt.Sprint(testErr), "log": logs.String(), "status": fmt.Sprint(mgr.apiStatus())} {
			if strings.Contains(text, "SECRET") || !strings.Contains(text, server.Listener.Addr().String()) {
				t.Errorf("%s: the %s has %s, want the host and no secret", name, where, text)
			}
		}
	}
}
