package main

import (
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/internal/testservers"
	"github.com/cohortd/cohort/router"
)

var authorization = "Basic " + base64.StdEncoding.EncodeToString([]byte(testservers.User+":"+testservers.Password))

// benchCachedLogin compares a login served from the credential cache with one that computes a bcrypt hash of cost 10.
func benchCachedLogin(rounds int, duration time.Duration) ([]float64, float64, error) {
	dir, err := os.MkdirTemp("", "cohort-bench-")
	if err != nil {
		return nil, 0, err
	}
	defer os.RemoveAll(dir)
	hash, err := bcrypt.GenerateFromPassword([]byte(testservers.Password), 10)
	if err != nil {
		return nil, 0, err
	}
	file := filepath.Join(dir, "users")
	if err := os.WriteFile(file, []byte(testservers.User+":"+string(hash)+"\n"), 0o600); err != nil {
		return nil, 0, err
	}
	stack := auth.New(auth.Config{})
	defer stack.Close()
	login := func(keys string) (func() error, error) {
		rules := []router.Rule{
			{Chain: "route", Kind: router.KindRun, Action: "basicauth:R," + file + keys, Where: "bench.ini:1"},
			{Chain: "route", Kind: router.KindRun, Action: "return:204", Where: "bench.ini:2"},
		}
		httpServer, err := router.Compile(rules, router.Builtins().With(auth.Basic(stack)), slog.New(slog.DiscardHandler))
		if err != nil {
			return nil, err
		}
		req, err := http.NewRequest(http.MethodGet, "/", nil)
		if err != nil {
			return nil, err
		}
		return func() error {
			req.Header.Set("Authorization", authorization)
			w := &statusRecorder{header: http.Header{}}
			if httpServer.ServeHTTP(w, req); w.code != http.StatusNoContent {
				return fmt.Errorf("login returned status %d", w.code)
			}
			return nil
		}, nil
	}
	remembered, err1 := login("")
	computed, err2 := login(";cache=0")
	if err := errors.Join(err1, err2); err != nil {
		return nil, 0, err
	}
	var ratios []float64
	for range rounds {
		a, err1 := meanOpTime(duration, remembered)
		b, err2 := meanOpTime(duration, computed)
		if err := errors.Join(err1, err2); err != nil {
			return nil, 0, err
		}
		fmt.Printf("  cached %v | bcrypt %v\n", a, b)
		ratios = append(ratios, float64(b)/float64(a))
	}
	return ratios, 10_000, nil
}

// statusRecorder is an http.ResponseWriter that keeps the status code and discards the body.
type statusRecorder struct {
	header http.Header
	code   int
}

func (s *statusRecorder) Header() http.Header         { return s.header }
func (s *statusRecorder) WriteHeader(code int)        { s.code = code }
func (s *statusRecorder) Write(b []byte) (int, error) { return len(b), nil }

// meanOpTime calls do repeatedly for the given duration and returns the mean time per call.
func meanOpTime(duration time.Duration, do func() error) (time.Duration, error) {
	if err := do(); err != nil {
		return 0, err
	}
	n, started := 0, time.Now()
	for ; time.Since(started) < duration; n++ {
		if err := do(); err != nil {
			return 0, err
		}
	}
	return time.Since(started) / time.Duration(n), nil
}

// benchLogins compares the uncached login rate of cohort and of uWSGI's plugin against the same server. Only successful
// logins count, because uWSGI's RADIUS plugin rejects half of the valid ones.
func benchLogins(action func(addr string) string, serve func(dir, addr string) (*exec.Cmd, error), plugins string) func(int, time.Duration) ([]float64, float64, error) {
	return func(rounds int, duration time.Duration) ([]float64, float64, error) {
		dir, remove, err := makeDocRoot()
		if err != nil {
			return nil, 0, err
		}
		defer remove()
		server := freeAddr()
		cmd, err := serve(dir, server)
		if err != nil {
			return nil, 0, err
		}
		if err := cmd.Start(); err != nil {
			return nil, 0, err
		}
		defer func() { cmd.Process.Kill(); cmd.Wait() }()
		rule := "route-run = " + action(server)
		ours := cohortServer("cohort", "/", "auth-throttle = off", rule+cacheOff(rule), "route-run = return:200")
		ratios, err := compareServers(dir, []httpServer{ours, uwsgiLogin(plugins, rule)}, rounds, func(url string, _ int) (float64, error) {
			if err := waitForLogin(url); err != nil {
				return 0, err
			}
			return loginRate(url, duration)
		})
		return ratios, 2, err
	}
}

// cacheOff returns the suffix that disables the credential cache, in the syntax of the given rule.
func cacheOff(rule string) string {
	if strings.Contains(rule, "radius:") {
		return ",cache=0,message_authenticator=auto"
	}
	return ";cache=0"
}

// waitForLogin waits up to 20 s for a login to succeed.
func waitForLogin(url string) error {
	req, err := http.NewRequest(http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", authorization)
	for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(50 * time.Millisecond) {
		resp, err := http.DefaultClient.Do(req)
		if err == nil {
			resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				return nil
			}
			err = errors.New(resp.Status)
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("no login succeeded: %w", err)
		}
	}
}

var (
	wrkRequests = regexp.MustCompile(`(\d+) requests in ([\d.]+)(s|m)`)
	wrkFailures = regexp.MustCompile(`Non-2xx or 3xx responses: (\d+)`)
)

// loginRate returns the successful logins per second over 64 connections.
func loginRate(url string, duration time.Duration) (float64, error) {
	out, err := exec.Command("wrk", "-t1", "-c64", "-d"+strconv.Itoa(max(1, int(duration.Seconds())))+"s", "--timeout", "10s", "-H", "Authorization: "+authorization, url).CombinedOutput()
	m := wrkRequests.FindSubmatch(out)
	if err != nil || m == nil {
		return 0, fmt.Errorf("wrk: %w: %s", err, out)
	}
	all, _ := strconv.ParseFloat(string(m[1]), 64)
	took, _ := strconv.ParseFloat(string(m[2]), 64)
	no := 0.0
	if m := wrkFailures.FindSubmatch(out); m != nil {
		no, _ = strconv.ParseFloat(string(m[1]), 64)
	}
	return (all - no) / took, nil
}

func uwsgiLogin(plugins, rule string) httpServer {
	return httpServer{"uwsgi", "/", func(dir, addr string) (*exec.Cmd, error) {
		ini := filepath.Join(dir, "uwsgi.ini")
		text := "[uwsgi]\nplugins = http,notfound," + plugins + "\nhttp = " + addr + "\nhttp-keepalive = 1\nsocket = " + dir + "/uwsgi.sock\nmaster = true\nprocesses = 2\n" +
			"disable-logging = true\n" + rule + "\nroute-run = return:200\n"
		return exec.Command("uwsgi", "--ini", ini), os.WriteFile(ini, []byte(text), 0o644)
	}}
}

func radiusAction(addr string) string {
	return "radius:realm=R,server=" + addr + ",secret=" + testservers.Secret
}

func ldapAction(addr string) string {
	return "ldapauth:R,url=ldap://" + addr + ";basedn=" + testservers.Base + ";binddn=" + testservers.Root + ";bindpw=" + testservers.RootPassword
}
