package cohort

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// Proxied requests update the listener and upstream metrics.
func TestUpstreamMetricsCountProxiedRequests(t *testing.T) {
	t.Run("node", func(t *testing.T) {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.Copy(w, r.Body) }))
		defer server.Close()
		good, dead, metrics := strings.TrimPrefix(server.URL, "http://"), testenv.FreeAddr(t), testenv.FreeAddr(t)
		client := startNode(t, fmt.Sprintf("http-metrics = %s\nhttp-to = http:%s\nhttp-to = http:%s\n", metrics, good, dead), func(*Node) {})
		res, err := client.Post("http://x/", "text/plain", strings.NewReader("hello")) // round-robin tries the dead upstream first
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(res.Body); string(got) != "hello" {
			t.Fatalf("response is %s %q, %v", res.Status, got, err)
		}

		res.Body.Close()
		if res, err = http.Get("http://" + metrics + "/metrics"); err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()

		text, err := io.ReadAll(res.Body)
		if err != nil {
			t.Fatal(err)
		}

		for _, want := range []string{
			`cohort_http_received_bytes_total{listener="[^"]*/http"} 5`,
			`cohort_upstream_latency_seconds_count{upstream="` + good + `"} 1`,
			`cohort_upstream_latency_seconds_count{upstream="` + dead + `"} 0`,
			`cohort_upstream_retries_total{reason="connect_error"} 1`,
		} {
			if !regexp.MustCompile("(?m)^" + strings.ReplaceAll(want, "{", `\{`) + "$").Match(text) {
				t.Errorf("missing %s in\n%s", want, text)
			}
		}
	})
}
