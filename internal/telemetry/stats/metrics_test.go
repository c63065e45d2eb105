package stats

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
)

// scrape returns the body of /metrics for the snapshot n.
func scrape(t *testing.T, n Snapshot) string {
	t.Helper()
	w := httptest.NewRecorder()
	MonitoringHandler(func() Snapshot { return n }, func() string { return "" }).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	if w.Code != http.StatusOK {
		t.Fatalf("/metrics: %d %s", w.Code, w.Body)
	}
	return w.Body.String()
}

func TestMetricsPassLintAndMatchSnapshot(t *testing.T) {
	text := scrape(t, fullSnapshot())
	problems, err := promlint.New(strings.NewReader(text)).Lint()
	if err != nil {
		t.Fatal(err)
	}

	for _, p := range problems {
		if strings.HasPrefix(p.Metric, "cohort_") {
			t.Errorf("%s: %s", p.Metric, p.Text)
		}
	}

	for _, line := range []string{
		`cohort_http_requests_total{code="200",listener=":8080",method="GET"} 1`,
		`cohort_http_request_duration_seconds_bucket{listener=":8080",le="0.0025"} 0`,
		`cohort_http_request_duration_seconds_bucket{listener=":8080",le="0.005"} 1`,
		`cohort_http_request_duration_seconds_sum{listener=":8080"} 0.003`,
		`cohort_http_in_flight 1`,
		`cohort_daemon_up{daemon="memcached",legion="l1"} 1`,
		`cohort_daemon_ready{daemon="memcached",legion="l1"} 1`,
		`cohort_daemon_healthy{daemon="memcached",legion="l1"} 1`,
		`cohort_daemon_failed_runs{daemon="memcached",legion="l1"} 2`,
		`cohort_daemon_starts_total{daemon="memcached",legion="l1"} 5`,
		`cohort_daemon_restarts_total{daemon="memcached",legion="l1"} 3`,
		`cohort_daemon_exits_total{daemon="memcached",legion="l1",reason="success"} 1`,
		`cohort_daemon_exits_total{daemon="memcached",legion="l1",reason="failed"} 2`,
		`cohort_daemon_exits_total{daemon="memcached",legion="l1",reason="killed"} 1`,
		`cohort_raft_commit_duration_seconds_sum{group="cache"} 1`,
		`cohort_daemon_rss_bytes{daemon="memcached",legion="l1"} 2.097152e+06`,
		`cohort_daemon_cpu_seconds_total{daemon="memcached",legion="l1"} 1`,
		`cohort_cron_runs_total{cron="backup",result="success"} 4`,
		`cohort_cron_runs_total{cron="backup",result="failed"} 2`,
		`cohort_cron_runs_total{cron="backup",result="missed"} 1`,
		`cohort_cron_last_duration_seconds{cron="backup"} 1.5`,
		`cohort_cron_running{cron="backup"} 1`,
		`cohort_log_dropped_total 6`,
		`cohort_daemon_backoff_seconds{daemon="memcached",legion="l1"} 3`,
		`cohort_http_received_bytes_total{listener=":8080"} 700`,
		`cohort_upstream_latency_seconds_sum{upstream="127.0.0.1:8000"} 1`,
		`cohort_cache_bytes{cache="limits",scope="cluster"} 4000`,
		`cohort_cache_ops_total{cache="limits",op="write",scope="cluster"} 3`,
		`cohort_route_requests_total{code="200",route="shop"} 1`,
		`cohort_route_request_duration_seconds_sum{route="shop"} 0.003`,
		`cohort_legion_members{legion="l1",state="alive"} 2`,
		`cohort_metric{name="mymetric",scope="node"} 5`,
	} {
		if !strings.Contains(text, "\n"+line+"\n") {
			t.Errorf("missing %s in\n%s", line, grep(text, line[:strings.IndexAny(line, "{ ")]))
		}
	}

	if strings.Contains(text, `name="shared"`) {
		t.Error("a shared metric is exported by a node that is not responsible for it")
	}
}

func grep(text, what string) string {
	var found []string
	for line := range strings.Lines(text) {
		if strings.Contains(line, what) {
			found = append(found, line)
		}
	}
	return strings.Join(found, "")
}

// A duplicate or non-UTF-8 name in the configuration must not fail the whole scrape.
func TestMetricsTolerateInvalidAndDuplicateLabels(t *testing.T) {
	n := fullSnapshot()
	n.Caches = append(n.Caches, n.Caches[0], Cache{Name: "\xff\n\""})
	text := scrape(t, n)
	if !strings.Contains(text, "cohort_cache_items{cache=\"\uFFFD\\n\\\"\",scope=\"node\"} 0") || !strings.Contains(text, "\ngo_goroutines ") {
		t.Error(grep(text, "cohort_cache_items"))
	}
}

func TestHealthEndpoints(t *testing.T) {
	reason := "the node is starting"
	pages := MonitoringHandler(fullSnapshot, func() string { return reason })
	request := func(method, path string) (int, string) {
		w := httptest.NewRecorder()
		pages.ServeHTTP(w, httptest.NewRequest(method, path, nil))
		body, _ := io.ReadAll(w.Body)
		return w.Code, string(body)
	}

	if code, body := request("GET", "/readyz"); code != 503 || body != reason+"\n" {
		t.Errorf("/readyz: %d %q", code, body)
	}
	if code, body := request("GET", "/livez"); code != 200 || body != "ok\n" {
		t.Errorf("/livez: %d %q", code, body)
	}

	reason = ""
	if code, _ := request("HEAD", "/readyz"); code != 200 {
		t.Errorf("/readyz of a node that is ready: %d", code)
	}
	if code, _ := request("POST", "/readyz"); code != 405 {
		t.Errorf("POST /readyz: %d", code)
	}
}
