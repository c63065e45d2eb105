//go:build integration

package auth_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/auth/ldap"
	"github.com/cohortd/cohort/internal/auth/radius"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/testservers"
	"github.com/cohortd/cohort/router"
)

const (
	userAddr, guesserAddr = "10.0.0.1", "10.0.0.2"
	pairLimit             = 5
)

// loginSite is an HTTP server with one login rule, whose backend is a real server.
type loginSite struct {
	*httptest.Server
	stack   *auth.Stack
	backend *testservers.Process
}

// startRADIUSSite starts a site with a FreeRADIUS server that delays rejections, as its default configuration does.
func startRADIUSSite(t *testing.T) *loginSite {
	testenv.RequireProgram(t, "freeradius")
	dir, addr := t.TempDir(), testenv.FreeAddr(t)
	cmd, err := testservers.FreeRADIUS(dir, addr)
	if err != nil {
		t.Fatal(err)
	}

	path := filepath.Join(dir, "radiusd.conf")
	conf, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	conf = bytes.Replace(conf, []byte("reject_delay = 0"), []byte("reject_delay = 1"), 1)
	if err := os.WriteFile(path, conf, 0o600); err != nil {
		t.Fatal(err)
	}

	action := "radius:realm=R,server=" + addr + ",secret=" + testservers.Secret + ",message_authenticator=auto"
	return startSite(t, testservers.Run(t, cmd, nil), action)
}

func startLDAPSite(t *testing.T) *loginSite {
	testenv.RequireProgram(t, "slapd")
	addr := testenv.FreeAddr(t)
	cmd, err := testservers.OpenLDAP(t.TempDir(), addr)
	if err != nil {
		t.Fatal(err)
	}

	action := "ldapauth:R,url=ldap://" + addr + ";basedn=" + testservers.Base + ";binddn=" + testservers.Root +
		";bindpw=" + testservers.RootPassword + ";case=fold"
	return startSite(t, testservers.Run(t, cmd, nil), action)
}

// startSite returns when the test user has logged in from userAddr.
func startSite(t *testing.T, backend *testservers.Process, action string) *loginSite {
	limits := auth.ThrottleConfig{Pair: auth.FailureLimit{Failures: pairLimit, Window: 24 * time.Hour}, Ban: time.Hour}
	stack := auth.New(auth.Config{Throttle: limits})
	t.Cleanup(func() { stack.Close() })

	var rules []router.Rule
	for _, action := range []string{"setremoteaddr:${HTTP_X_CLIENT}", action, "return:200"} {
		rules = append(rules, router.Rule{Chain: "route", Kind: router.KindRun, Action: action, Where: "app.ini:1"})
	}
	registry := router.Builtins().With(radius.Registry(stack)).With(ldap.Registry(stack))
	handler, err := router.Compile(rules, registry, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}

	s := &loginSite{httptest.NewServer(handler), stack, backend}
	t.Cleanup(s.Close)
	deadline := time.Now().Add(30 * time.Second)
	for s.login(t.Context(), userAddr, testservers.User, testservers.Password) != http.StatusOK {
		if time.Now().After(deadline) {
			t.Fatal("the test user cannot log in")
		}
		time.Sleep(100 * time.Millisecond)
	}
	return s
}

// login returns the status of the response, or 0 if there is none.
func (s *loginSite) login(ctx context.Context, from, user, password string) int {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.URL, nil)
	if err != nil {
		return 0
	}

	req.Header.Set("X-Client", from)
	req.SetBasicAuth(user, password)
	resp, err := s.Client().Do(req)
	if err != nil {
		return 0
	}
	resp.Body.Close()
	return resp.StatusCode
}

// checkGuesses calls guess n times, interval apart, and checks how many guesses reach the backend.
func (s *loginSite) checkGuesses(t *testing.T, n int, interval time.Duration, guess func(password string)) {
	t.Helper()
	before := s.stack.Stats()[0].BackendCalls
	var guesses sync.WaitGroup
	for i := range n {
		guesses.Go(func() { guess(fmt.Sprint("guess", i)) })
		time.Sleep(interval)
	}

	guesses.Wait()
	if got := s.stack.Stats()[0].BackendCalls - before; got < pairLimit || got > 2*pairLimit {
		t.Errorf("%d guesses were checked, want %d to %d", got, pairLimit, 2*pairLimit)
	}
	if got := s.login(t.Context(), guesserAddr, testservers.User, testservers.Password); got != http.StatusTooManyRequests {
		t.Errorf("the guesser's next login returned %d, want 429", got)
	}
}

func TestRealServerGuesserWhoDisconnectsIsCounted(t *testing.T) {
	t.Parallel()
	s := startRADIUSSite(t)
	s.checkGuesses(t, 100, 20*time.Millisecond, func(password string) {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		s.login(ctx, guesserAddr, testservers.User, password)
	})
}

func TestRealServerSimultaneousGuessesAreBounded(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(*testing.T) *loginSite{"RADIUS": startRADIUSSite, "LDAP": startLDAPSite} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := start(t)
			s.checkGuesses(t, 500, 0, func(password string) { s.login(t.Context(), guesserAddr, testservers.User, password) })
		})
	}
}

func TestRealServerOutageDoesNotExposeCache(t *testing.T) {
	t.Parallel()
	s := startLDAPSite(t)
	s.backend.Kill()
	for _, password := range []string{"1", "2", "3", "4", "5", "6", testservers.Password} {
		if got := s.login(t.Context(), guesserAddr, testservers.User, password); got != http.StatusServiceUnavailable {
			t.Errorf("the guess %q returned %d, want 503", password, got)
		}
	}
	if got := s.login(t.Context(), userAddr, testservers.User, testservers.Password); got != http.StatusOK {
		t.Errorf("the user's cached login returned %d, want 200", got)
	}
}

func TestRealServerSpellingsShareBudget(t *testing.T) {
	t.Parallel()
	s := startLDAPSite(t)
	for i := range pairLimit {
		if got := s.login(t.Context(), guesserAddr, "jess", fmt.Sprint("guess", i)); got != http.StatusUnauthorized {
			t.Fatalf("guess %d returned %d, want 401", i, got)
		}
	}
	if got := s.login(t.Context(), guesserAddr, "jeſs", "guess"); got != http.StatusTooManyRequests {
		t.Errorf("another spelling returned %d, want 429", got)
	}
}
