package main

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
)

func TestAwaitCronRunToleratesOnlyTemporaryFaults(t *testing.T) {
	for name, tt := range map[string]struct {
		err        error
		lasts      time.Duration
		wantResult bool
	}{
		"log replay":      {nil, 20 * time.Second, true},
		"slow reload":     {api.Errorf(api.NotReady, "reloading"), time.Minute, true},
		"lost connection": {api.Errorf(api.Unreachable, "EOF"), time.Second, true},
		"lost history":    {nil, time.Minute, false},
		"dead node":       {api.Errorf(api.Unreachable, "refused"), 5 * time.Second, false},
		"removed job":     {api.Errorf(api.NotFound, "no job"), time.Second, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				history := func(context.Context, string) ([]api.CronRun, error) {
					if time.Since(start) < tt.lasts {
						return nil, tt.err
					}
					return []api.CronRun{{Started: start, Finished: true}}, nil
				}

				run, err := awaitCronRun(t.Context(), t.Output(), history, "job", api.CronRun{Started: start})
				if run.Finished != tt.wantResult || (err == nil) != tt.wantResult {
					t.Errorf("awaitCronRun = %+v, %v; want a result: %v", run, err, tt.wantResult)
				}
			})
		})
	}
}
