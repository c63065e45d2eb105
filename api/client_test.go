package api

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

type transportFunc func(*http.Request) (*http.Response, error)

func (f transportFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func TestDrainWaitsAsLongAsNodeResponds(t *testing.T) {
	const stop = 10 * time.Minute
	for name, tt := range map[string]struct {
		pausedAt, want time.Duration
		err            string
	}{
		"slow stop":       {time.Hour, stop, ""},
		"paused at once":  {0, HandoverTimeout + clientTimeoutMargin, "timed out waiting for the node"},
		"paused at 2 min": {2*time.Minute - time.Second, 2*time.Minute + DefaultTimeout + clientTimeoutMargin, "timed out waiting for the node"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, start := NewClient("data"), time.Now()
				c.http.Transport = transportFunc(func(r *http.Request) (*http.Response, error) {
					done := time.Now()
					if r.Method == http.MethodPost {
						done = start.Add(stop)
					}
					if done.Sub(start) >= tt.pausedAt {
						done = start.Add(24 * time.Hour)
					}

					select {
					case <-time.After(time.Until(done)):
						return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader("{}"))}, nil
					case <-r.Context().Done():
						return nil, r.Context().Err()
					}
				})

				_, err := c.Drain(t.Context(), true, DrainOptions{})
				if took := time.Since(start); took != tt.want || (err == nil) != (tt.err == "") || err != nil && !strings.Contains(err.Error(), tt.err) {
					t.Errorf("Drain = %v after %v, want %q after %v", err, took, tt.err, tt.want)
				}
			})
		})
	}
}
