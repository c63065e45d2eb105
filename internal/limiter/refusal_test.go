package limiter

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/router"
)

func TestRefusalFollowsAccept(t *testing.T) {
	runFixture(t, "name=a,rate=1/m", func(t *testing.T, f *fixture) {
		f.want("200", "/a/200", alice)
		for accept, wantJSON := range map[string]bool{
			"": false, "*/*": false, "text/html,*/*;q=0.8": false, "application/json;q=0": false,
			"application/json;q=0.5, text/*": false, "application/json, text/plain": false,
			"application/json": true, "Application/Problem+JSON": true, "*/*, application/json": true,
			"application/*": true, "text/plain;q=0.1, */*": true,
		} {
			resp := f.get("/a/200", alice, "Accept", accept)
			var problem struct {
				Status     int
				Limit      string
				RetryAfter time.Duration `json:"retry_after_ns"`
			}

			isJSON := json.Unmarshal(resp.Body.Bytes(), &problem) == nil
			if resp.Code != http.StatusTooManyRequests || isJSON != wantJSON || resp.Header().Get("Vary") != "Accept" ||
				isJSON != (resp.Header().Get("Content-Type") == "application/problem+json") ||
				isJSON && (problem.Status != resp.Code || problem.Limit != "a" || problem.RetryAfter < 59*time.Second) {
				t.Errorf("Accept %q: %d %v %s", accept, resp.Code, resp.Header(), resp.Body)
			}
		}
	})
}

func TestGRPCWebRefusalIgnoresErrorRules(t *testing.T) {
	runFixture(t, "name=a,rate=1/m", func(t *testing.T, f *fixture) {
		const kind = "application/grpc-web-text+proto"
		f.route(func(*router.Request) {}, router.Rule{Chain: "error-route", Kind: router.KindRun, Action: "return:429"})
		f.get("/", alice)
		resp := f.get("/", alice, "Content-Type", kind)
		if h := resp.Result().Header; resp.Code != http.StatusOK || resp.Body.Len() > 0 || h.Get("Content-Type") != kind ||
			h.Get("Grpc-Status") != "8" || !strings.HasPrefix(h.Get("Grpc-Retry-Pushback-Ms"), "6") {
			t.Errorf("got %d %v %q", resp.Code, h, resp.Body)
		}
	})
}
