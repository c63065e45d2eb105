package auth

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/router"
)

// scriptedBackend chooses its outcome according to the password.
type scriptedBackend struct {
	denyAllBackend
	BackendOptions
}

func (scriptedBackend) Authenticate(_ context.Context, c Credentials) Result {
	switch c.Password {
	case "right":
		return Result{Outcome: Accept, User: "U", Groups: []string{"staff"}}
	case "down":
		return Result{Outcome: Unavailable, Reason: "it is down"}
	case "busy":
		return Result{Outcome: Unavailable, Reason: "too many", overloaded: true}
	case "out":
		return Result{Outcome: Forbidden, User: "U", Reason: "in none of the groups"}
	case "panic":
		panic("at the disco")
	}
	return Result{Reason: "wrong password"}
}

// The status that DryRun reports for a chain equals the status that a real client receives.
func TestDryRunMatchesRealResponse(t *testing.T) {
	for _, rules := range [][]string{
		{"basicauth:R,u:right"},
		{"basicauth-next:R,u:right"},
		{"basicauth-next:R,u:other", "moody:"},
		{"moody-next:", "basicauth:R,u:right"},
		{"moody-next:", "basicauth-next:R,u:other"},
		{"ticket-next:", "moody:"},
		{"ticket:", "moody:"},
		{"moody:", "basicauth:R,u:right"},
	} {
		for _, password := range []string{"right", "wrong", "other", "down", "out", "panic"} {
			stack := New(Config{})
			registry := Basic(stack).With(stack.Registry(map[string]BackendFactory{
				"moody": func(string, *router.RuleScope) (Authenticator, error) {
					return scriptedBackend{denyAllBackend: denyAllBackend{"M"}}, nil
				},
				"ticket": func(string, *router.RuleScope) (Authenticator, error) { return negotiateBackend{}, nil },
			}))

			s := newTestRouter(t, registry, rules...)
			answer := login(s, basicHeader("u", password))
			want, wantIn := answer.Code, answer.Code == 200 && answer.Body.String() != "[]"
			trials, got := stack.DryRun(t.Context(), Credentials{User: "u", Password: password}, s.Published(nil))
			if got == 0 {
				got = 200
			}

			last := trials[len(trials)-1]
			if in := last.Outcome == "accepted"; got != want || in != wantIn {
				t.Errorf("DryRun by %q of %s = %+v, %d; a real client gets %d %s", rules, password, trials, got, want, answer.Body)
			}
		}
	}
}

func TestDryRunReportsReasons(t *testing.T) {
	stack := New(Config{})
	s := newTestRouter(t, stack.Registry(map[string]BackendFactory{
		"moody": func(string, *router.RuleScope) (Authenticator, error) {
			return scriptedBackend{denyAllBackend: denyAllBackend{"M"}}, nil
		},
		"ticket": func(string, *router.RuleScope) (Authenticator, error) { return negotiateBackend{}, nil },
	}), "ticket-next:", "moody:")

	for password, want := range map[string]RuleResult{
		"right": {Outcome: "accepted", User: "U"},
		"wrong": {Outcome: "rejected", Reason: "wrong password"},
		"down":  {Outcome: "unavailable", Reason: "it is down"},
		"out":   {Outcome: "forbidden", User: "U", Reason: "in none of the groups"},
		"panic": {Outcome: "unavailable", Reason: "panic: at the disco"},
	} {
		trials, _ := stack.DryRun(t.Context(), Credentials{User: "u", Password: password}, s.Published(nil))
		if len(trials) != 2 || trials[0].Outcome != "untried" || trials[0].Action != "ticket-next" || trials[0].Where != "app.ini:1" {
			t.Fatalf("DryRun = %+v", trials)
		}

		got := trials[1]
		got.Reason, _, _ = strings.Cut(got.Reason, "\n")
		if got.Outcome != want.Outcome || got.User != want.User || got.Reason != want.Reason || got.Label != (Label{"moody", `Basic realm="M"`}) {
			t.Errorf("DryRun of %s = %+v, want %+v", password, got, want)
		}
	}

	other := New(Config{})
	if trials, status := other.DryRun(t.Context(), Credentials{User: "u", Password: "p"}, s.Published(nil)); len(trials) > 0 || status != 0 {
		t.Errorf("rules of another stack are tried: %+v, %d", trials, status)
	}
	if _, ok := other.LabelOf(any(nil)); ok {
		t.Error("LabelOf(nil) returned a label")
	}
}

// A dry run changes neither the cache nor the throttle, but is throttled like a real login.
func TestDryRunHasNoSideEffects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stack := New(Config{Throttle: ThrottleConfig{IP: FailureLimit{2, time.Hour}, Ban: time.Hour}})
		b := &slowBackend{BackendOptions: BackendOptions{Cache: time.Hour, NegativeCache: time.Hour}, denyAllBackend: denyAllBackend{"R"}}
		s := newTestRouter(t, stack.Registry(map[string]BackendFactory{"slow": func(string, *router.RuleScope) (Authenticator, error) { return b, nil }}), "slow:")
		try := func(client, password string) (string, int) {
			trials, status := stack.DryRun(t.Context(), Credentials{User: "u", Password: password, Remote: client}, s.Published(httptest.NewRequest("GET", "/", nil)))
			return trials[0].Outcome + trials[0].Reason, status
		}

		for range 3 {
			if got, status := try("10.0.0.1", "wrong"); got != "rejectedwrong password" || status != http.StatusUnauthorized {
				t.Errorf("a dry run is %s, %d", got, status)
			}
		}

		if calls := b.calls(); calls != 3 {
			t.Errorf("backend was called %d times, want 3", calls)
		}
		if loginFrom(s, "10.0.0.1:1", "u", "right"); b.calls() != 4 {
			t.Error("a dry run was counted as a failure or was cached")
		}
		if got, _ := try("10.0.0.1", "right"); got != "accepted" || b.calls() != 5 {
			t.Errorf("a dry run is %s, %d calls, want a backend call despite the cached result", got, b.calls())
		}

		for range 2 {
			loginFrom(s, "10.0.0.1:1", "u", "wrong")
		}
		if got, status := try("10.0.0.1", "right"); got != "throttledtoo many failed logins for limit ip; retry in 1h0m0s" || status != 429 {
			t.Errorf("a dry run from an address with too many failures is %s, %d", got, status)
		}
		if got, status := try("", "right"); got != "accepted" || status != 0 {
			t.Errorf("a dry run without an address is %s, %d", got, status)
		}
		if got := stack.Throttled(); got != (ThrottleStats{Address: 1, Bans: 1}) {
			t.Errorf("Throttled = %+v", got)
		}
	})
}
