package limiter

import (
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/router/forwarded"
)

func TestDefaultLimitNamesTheMissingQuorumInIts503(t *testing.T) {
	runFixture(t, "name=a,rate=30/h", func(t *testing.T, f *fixture) {
		f.stalled.Store(true)
		if resp := f.get("/a/200", alice); resp.Code != http.StatusServiceUnavailable || strings.Contains(resp.Body.String(), "quorum") {
			t.Errorf("with a slow cluster: %d %q, want 503 without a mention of the quorum", resp.Code, resp.Body)
		}

		f.loseQuorum()
		resp := f.get("/a/200", alice)
		const want = "Service Unavailable: the rate limiter has no quorum"
		if resp.Code != http.StatusServiceUnavailable || resp.Body.String() != want || resp.Header().Get("Retry-After") != "1" {
			t.Errorf("got %d %v %q, want 503 %q", resp.Code, resp.Header(), resp.Body, want)
		}

		key := api.LimitCheckRequest{Key: alice}
		_, checkErr := f.Check(t.Context(), "a", key)
		_, reserveErr := f.Reserve(t.Context(), "a", api.LimitReserveRequest{LimitCheckRequest: key})
		_, forwardErr := f.Policy().CheckForwarded(t.Context(), "a", request("/", alice))
		for i, err := range []error{checkErr, reserveErr, forwardErr} {
			if err == nil || !strings.Contains(err.Error(), "no quorum") {
				t.Errorf("API call %d: got %v, want an error that names the quorum", i, err)
			}
		}
	})
}

func TestLogNamesUnavailableLocalForLimitsThatRespondWith503(t *testing.T) {
	runFixture(t, "name=a,rate=1/h name=b,rate=1/h,unavailable=local name=c,rate=1/h,mode=shadow", func(t *testing.T, f *fixture) {
		var out strings.Builder
		f.log = slog.New(slog.NewTextHandler(&out, nil))
		monitor := f.newMonitor()
		f.loseQuorum()
		time.Sleep(fallbackAfter)
		monitor()
		monitor()

		f.policy.Store(f.NewPolicy([]Definition{mustParse(t, "name=added,rate=1/h")}, forwarded.Proxies{}))
		monitor()

		var got []string
		for line := range strings.Lines(out.String()) {
			if strings.Contains(line, "503") && strings.Contains(line, "unavailable=local") {
				_, limits, _ := strings.Cut(strings.TrimSpace(line), " limits=")
				got = append(got, limits)
			}
		}
		if !slices.Equal(got, []string{"a", "added"}) {
			t.Errorf("the advice is logged for %q, want a and then added:\n%s", got, &out)
		}
	})
}

func TestQuotaHasNoAllowanceUnlessItIsOn(t *testing.T) {
	for options, want := range map[string]bool{
		"rate=100000/day":                                  false,
		"rate=100000/month":                                false,
		"rate=1000/m,rate=100000/month":                    false,
		"rate=100000/day,unavailable=local":                false,
		"rate=100000/day,mode=shadow":                      false,
		"rate=100000/day+name=pro,rate=900000/day":         false,
		"rate=100000/day,plan=${P}+name=p,rate=900000/day": false,
		"rate=100000/day,allowance=on":                     true,
		"rate=100000/24h":                                  true,
	} {
		runFixture(t, "name=a,"+options, func(t *testing.T, f *fixture) {
			f.run(f.Limiter)
			f.becomeBusy("/a/200")
			if s := f.List()[0]; (s.AllowedFromMemory > 0) != want || (s.Allowance > 0) != want {
				t.Errorf("%s: allowance %d and %d admissions from memory", options, s.Allowance, s.AllowedFromMemory)
			}
		})
	}
}

func TestKeyWhoseOverrideAddsAQuotaIsNotAdmittedFromMemory(t *testing.T) {
	runFixture(t, "name=a,rate=1000/m", func(t *testing.T, f *fixture) {
		if err := f.Set(t.Context(), "a", api.LimitSetRequest{Key: alice, Rates: []string{"100000/month"}}); err != nil {
			t.Fatal(err)
		}
		f.run(f.Limiter)
		f.becomeBusy("/a/200")

		before := f.List()[0].AllowedFromMemory
		f.want("200 200 200", "/a/200", alice)
		if after := f.List()[0].AllowedFromMemory; before == 0 || after != before {
			t.Errorf("admissions from memory: %d of another key, and %d of the key with the quota", before, after-before)
		}
	})
}

func TestLimitsDifferBetweenNodesExactlyIfTheirBehaviorDoes(t *testing.T) {
	for options, want := range map[string]bool{
		"":                   false,
		"unavailable=closed": false,
		"allowance=off":      false,
		"unavailable=local":  true,
		"allowance=on":       true,
	} {
		runFixture(t, "name=a,rate=9000/day", func(t *testing.T, f *fixture) {
			connect(f.Limiter, newFixture(t, "name=a,rate=9000/day,"+options).Limiter)
			f.compareDefinitions(t.Context())
			if differs := f.List()[0].Differs; (len(differs) > 0) != want {
				t.Errorf("%q on the other node: the limit differs on %q", options, differs)
			}
		})
	}
}
