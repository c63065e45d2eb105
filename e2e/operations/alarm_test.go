//go:build integration

package operations

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/docpage"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/httpcheck"
	"github.com/cohortd/cohort/internal/testenv"
)

// TestAirbrakeExampleReportsErrorOnce runs examples/airbrake.ini with an unreachable upstream. The error tracker
// receives one notice for the first failed request and then a count of the repeats.
func TestAirbrakeExampleReportsErrorOnce(t *testing.T) {
	type notice struct {
		Errors []struct {
			Type, Message string
			Backtrace     []struct{ File string }
		}
		Context struct{ URL, Hostname, Environment string }
	}

	var mu sync.Mutex
	var notices []notice
	seen := func() []notice {
		mu.Lock()
		defer mu.Unlock()
		return notices
	}

	tracker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var n notice
		if err := json.NewDecoder(r.Body).Decode(&n); err != nil || len(n.Errors) != 1 || len(n.Errors[0].Backtrace) == 0 ||
			r.URL.Path != "/api/v3/projects/1/notices" || r.Header.Get("Authorization") != "Bearer 0123456789abcdef0123456789abcdef" {
			t.Errorf("unexpected tracker request: %s with %+v (%v)", r.URL, n, err)
			http.Error(w, "no", http.StatusBadRequest)
			return
		}

		mu.Lock()
		notices = append(notices, n)
		mu.Unlock()
		w.WriteHeader(http.StatusCreated)
	}))
	defer tracker.Close()

	c := harness.NewCluster(t, 1, docpage.Example(t, "airbrake.ini", "http://127.0.0.1:3000", tracker.URL, "127.0.0.1:8000", testenv.FreeAddr(t)), nil)
	c.StartAll()
	c.WaitReady()
	const times = 5

	for range times {
		if status := httpcheck.GetStatus(c.Nodes[0].HTTP); status != http.StatusBadGateway {
			t.Fatalf("status with an unreachable upstream = %d, want 502", status)
		}
	}

	harness.WaitUntil(t, "the tracker receives a notice", func() bool { return len(seen()) >= 1 })
	n := seen()[0]
	if n.Errors[0].Type != "5xx" || !strings.HasPrefix(n.Errors[0].Message, "502 Bad Gateway: ") || n.Context.URL != "http://"+c.Nodes[0].HTTP+"/" || n.Context.Hostname != "n1" || n.Context.Environment != "production" {
		t.Errorf("unexpected notice: %+v", n)
	}
	harness.WaitUntil(t, "the tracker receives the repeat count", func() bool {
		total := 0
		for _, n := range seen() {
			more := 1
			if _, counted, ok := strings.Cut(n.Errors[0].Message, "(repeated "); ok {
				fmt.Sscan(counted, &more) // "repeated once" does not parse, which leaves the count at 1
			}
			total += more
		}
		return total == times
	})

	before := len(seen())
	if before > 3 { // two notices are expected; a slow machine may send a third
		t.Errorf("the tracker received %d notices, want at most 3", before)
	}
	if out, code := c.Cohort("alarm", "test", "errors", "--data", c.Nodes[0].Data); code != 0 || len(seen()) != before+1 {
		t.Errorf("cohort alarm test exited with %d and sent %d notices: %s", code, len(seen())-before, out)
	}

	c.Nodes[0].Stop()
	if all := seen(); len(all) != before+1 {
		t.Errorf("unexpected notices during shutdown: %+v", all[before+1:])
	}
}
