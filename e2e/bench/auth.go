package main

import (
	"context"
	"encoding/base64"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/testenv/testservers"
	"github.com/cohortd/cohort/router"
)

var authorization = "Basic " + base64.StdEncoding.EncodeToString([]byte(testservers.User+":"+testservers.Password))

// basicLogins measures sequential logins in this process against a bcrypt hash of cost 10. The keys are appended to the
// basicauth action.
func basicLogins(keys string) setup {
	return func(e *env) (measureFunc, error) {
		hash, err := bcrypt.GenerateFromPassword([]byte(testservers.Password), 10)
		if err != nil {
			return nil, err
		}

		if err := os.WriteFile(e.path("users"), []byte(testservers.User+":"+string(hash)+"\n"), 0o600); err != nil {
			return nil, err
		}

		stack := auth.New(auth.Config{})
		e.onClose(func() { stack.Close() })
		rules := []router.Rule{
			{Chain: "route", Kind: router.KindRun, Action: "basicauth:R," + e.path("users") + keys, Where: "bench.ini:1"},
			{Chain: "route", Kind: router.KindRun, Action: "return:204", Where: "bench.ini:2"},
		}

		handler, err := router.Compile(rules, router.Builtins().With(auth.Basic(stack)), slog.New(slog.DiscardHandler))
		if err != nil {
			return nil, err
		}

		req, err := http.NewRequest(http.MethodGet, "/", nil)
		return sequential(func() error {
			req.Header.Set("Authorization", authorization)
			w := &statusRecorder{header: http.Header{}}
			if handler.ServeHTTP(w, req); w.code != http.StatusNoContent {
				return fmt.Errorf("login returned status %d", w.code)
			}
			return nil
		}), err
	}
}

// statusRecorder is an http.ResponseWriter that keeps the status code and discards the body.
type statusRecorder struct {
	header http.Header
	code   int
}

func (s *statusRecorder) Header() http.Header         { return s.header }
func (s *statusRecorder) WriteHeader(code int)        { s.code = code }
func (s *statusRecorder) Write(b []byte) (int, error) { return len(b), nil }

// loginRow compares the uncached logins of cohort and of a uWSGI plugin. The rule is a format for the address of the
// authentication server, and cacheOff is appended to it for cohort.
func loginRow(id, title string, authServer func(dir, addr string) (*exec.Cmd, error), rule, cacheOff, plugin string) row {
	logins := func(gateway func(rule string) server, mayReject bool) setup {
		return func(e *env) (measureFunc, error) {
			addr := freeAddr()
			cmd, err := authServer(e.dir, addr)
			if err != nil {
				return nil, err
			}

			if err := e.start(cmd); err != nil {
				return nil, err
			}

			addrs, err := gateway(fmt.Sprintf(rule, addr))(e)
			if err != nil {
				return nil, err
			}

			err = e.await(func(ctx context.Context) error {
				return expectStatus(ctx, addrs[0], "Authorization", authorization, http.StatusOK)
			})
			return func(d time.Duration) (float64, error) {
				r, err := plain.wrk(e, addrs, d, "-H", "Authorization: "+authorization)
				if err == nil && !mayReject {
					err = r.check()
				}
				return (r.requests - r.refused) / r.seconds, err
			}, err
		}
	}

	ours := func(rule string) server {
		return cohortGateway(1, "auth-throttle = off", rule+cacheOff, "route-run = return:200")
	}
	theirs := func(rule string) server { return uwsgi(plugin, rule, "route-run = return:200") }
	return row{
		id: id, title: title, unit: "/s", goal: times(2, "uWSGI"),
		// uWSGI's RADIUS plugin rejects half of the valid logins and closes their connections. Only the others count.
		cohort: logins(ours, false), others: []side{{"uWSGI", logins(theirs, true)}},
	}
}

const (
	radiusRule = "route-run = radius:realm=R,server=%s,secret=" + testservers.Secret
	ldapRule   = "route-run = ldapauth:R,url=ldap://%s;basedn=" + testservers.Base + ";binddn=" + testservers.Root + ";bindpw=" + testservers.RootPassword
)
