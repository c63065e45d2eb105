package router

import (
	"context"
	"errors"
	"log/slog"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// A request that times out gets a 504, and the error and final rules run with a live context.
func TestTimeoutReturns504AndRunsLaterRules(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := Builtins()
		registry.Handler = func(r *Request) {
			if r.HTTP.URL.Path == "/long" {
				r.WriteString("half")
				r.Flush()
			}
			<-r.Context().Done()
			r.Abort(r.Context().Err())
		}

		var late []error
		registry.Actions["look"] = func(string, *RuleScope) (Action, error) {
			return func(r *Request) Verdict {
				late = append(late, r.Context().Err())
				return Next
			}, nil
		}

		var log strings.Builder
		rt, err := New(parseRules(t, "error-route-run = look:", "final-route-run = look:"), Config{Harakiri: 30 * time.Second}, registry, slog.New(slog.NewTextHandler(&log, nil)))
		if err != nil {
			t.Fatal(err)
		}

		start := time.Now()
		if got := get(rt, "/slow").Code; got != 504 || time.Since(start) != 30*time.Second {
			t.Errorf("status %d after %v, want 504 after 30s", got, time.Since(start))
		}
		if len(late) != 2 || late[0] != nil || late[1] != nil {
			t.Errorf("context errors in later rules = %v, want nil", late)
		}
		if !strings.Contains(log.String(), "timeout of 30s exceeded (harakiri)") || !strings.Contains(log.String(), "uri=/slow") || rt.Stats().Timeouts != 1 {
			t.Errorf("%+v, and the log is %s", rt.Stats(), &log)
		}

		func() {
			defer func() { recover() }() // a truncated response panics with http.ErrAbortHandler
			get(rt, "/long")
		}()
		if got := rt.Stats(); got.Timeouts != 2 || got.Truncated != 1 || !strings.Contains(log.String(), "phase=during_response") {
			t.Errorf("%+v after a timeout during the response; the log is %s", got, &log)
		}
	})
}

// A timeout set by a final rule applies regardless of the request's earlier timeout.
func TestFinalRuleHasItsOwnTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := Builtins()
		var took time.Duration
		registry.Actions["wait"] = func(string, *RuleScope) (Action, error) {
			return func(r *Request) Verdict {
				start := time.Now()
				r.SetTimeout(time.Second)
				select {
				case <-r.Context().Done():
				case <-time.After(time.Minute):
				}
				took = time.Since(start)
				return Next
			}, nil
		}

		rt, err := New(parseRules(t, "final-route-run = wait:"), Config{Harakiri: 30 * time.Second}, registry, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		if get(rt, "/"); took != time.Second {
			t.Errorf("timed out after %v, want 1s", took)
		}
	})
}

// LimitTimeout shortens a timeout but never extends it.
func TestLimitTimeoutNeverExtends(t *testing.T) {
	for name, tt := range map[string]struct {
		has, bound, want time.Duration
	}{"earlier": {10, 5, 5}, "later": {5, 10, 5}, "none before": {0, 5, 5}, "none at all": {5, 0, 5}} {
		synctest.Test(t, func(t *testing.T) {
			registry := Builtins()
			start := time.Now()
			registry.Handler = func(r *Request) {
				r.SetTimeout(tt.has)
				r.LimitTimeout(tt.bound, "x")
				<-r.Context().Done()
			}

			get(mustCompile(t, registry), "/")
			if took := time.Since(start); took != tt.want {
				t.Errorf("%s: %v, want %v", name, took, tt.want)
			}
		})
	}
}

// Changing the timeout also applies to operations that are already in progress.
func TestChangedTimeoutAppliesToRunningHandler(t *testing.T) {
	for rule, want := range map[string]time.Duration{"harakiri:60": 60 * time.Second, "harakiri:5": 5 * time.Second, "addheader:A: b": 10 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			registry := Builtins()
			registry.Handler = func(r *Request) {
				work, stop := context.WithCancel(r.Context())
				defer stop()
				r.WriteString("half")
				<-work.Done()
				if !errors.Is(work.Err(), context.DeadlineExceeded) || !errors.Is(r.Context().Err(), context.DeadlineExceeded) {
					t.Errorf("%s: context error = %v", rule, work.Err())
				}
			}

			rt, err := New(parseRules(t, "response-route-run = "+rule), Config{Harakiri: 10 * time.Second}, registry, discardLogger)
			if err != nil {
				t.Fatal(err)
			}
			start := time.Now()
			if get(rt, "/"); time.Since(start) != want {
				t.Errorf("%s: context done after %v, want %v", rule, time.Since(start), want)
			}
		})
	}
}

// A client disconnect cancels the context immediately, regardless of the timeout.
func TestClientDisconnectCancelsBeforeTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		registry := Builtins()
		ctx, disconnect := context.WithCancel(t.Context())
		registry.Handler = func(r *Request) {
			time.AfterFunc(time.Second, disconnect)
			<-r.Context().Done()
			if err := r.Context().Err(); !errors.Is(err, context.Canceled) {
				t.Errorf("context error = %v", err)
			}
		}

		rt, err := New(nil, Config{Harakiri: 10 * time.Second}, registry, discardLogger)
		if err != nil {
			t.Fatal(err)
		}

		start := time.Now()
		rt.ServeHTTP(httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, "GET", "/", nil))
		if took := time.Since(start); took != time.Second {
			t.Errorf("context done after %v, want 1s", took)
		}
	})
}

func TestWaitPausesTimeout(t *testing.T) {
	for _, tt := range []struct {
		rule         string
		before, want time.Duration
	}{
		{"route-run = harakiri:3", time.Second, time.Minute + 3*time.Second},
		{"route = ^/other harakiri:3", time.Second, time.Minute + 5*time.Second},
		{"route-run = harakiri:3", 4 * time.Second, 4 * time.Second}, // the timeout expires before the wait
		{"route-run = harakiri:0", time.Second, time.Second + time.Minute + time.Hour},
	} {
		synctest.Test(t, func(t *testing.T) {
			registry := Builtins()
			registry.Handler = func(r *Request) {
				sleep := func(d time.Duration) {
					select {
					case <-r.Context().Done():
					case <-time.After(d):
					}
				}

				time.Sleep(tt.before)
				end := r.BeginWait()
				sleep(time.Minute)
				end()
				sleep(time.Hour)
			}

			rt, err := New(parseRules(t, tt.rule), Config{Harakiri: 5 * time.Second}, registry, slog.New(slog.DiscardHandler))
			if err != nil {
				t.Fatal(err)
			}
			start := time.Now()
			if get(rt, "/"); time.Since(start) != tt.want {
				t.Errorf("%s, wait after %v: the request ended after %v, want %v", tt.rule, tt.before, time.Since(start), tt.want)
			}
		})
	}
}
