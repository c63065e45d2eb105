package apiserver

import (
	"bytes"
	"cmp"
	"context"
	"net/http"
	"runtime"
	"runtime/pprof"
	"strconv"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/sys/clock"
)

const maxProfileSeconds = 300

// profileRoutes returns the routes for `go tool pprof`. They are not part of the API, and only the admin socket has them.
// They do not use net/http/pprof, whose import would register handlers in every program that embeds cohort. A CPU profile
// ends early when stopping is done, so that it delays no reload.
func profileRoutes(stopping context.Context) []host.Route {
	routes := []host.Route{{
		Pattern: "GET /debug/pprof/profile",
		Scope:   host.ScopeLocal,
		Timeout: maxProfileSeconds * time.Second,
		Handle:  func(r *host.Request) (any, error) { return profileCPU(stopping, r) },
	}}

	for _, name := range []string{"heap", "allocs", "goroutine"} {
		routes = append(routes, host.Route{
			Pattern: "GET /debug/pprof/" + name,
			Scope:   host.ScopeLocal,
			Handle:  func(*host.Request) (any, error) { return namedProfile(name) },
		})
	}
	return routes
}

// profile is a response in the format of pprof.
type profile struct{ bytes.Buffer }

// ServeHTTP implements http.Handler.
func (p *profile) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Write(p.Bytes()) // fails only if the client has disconnected
}

func namedProfile(name string) (*profile, error) {
	if name != "goroutine" {
		runtime.GC() // a memory profile is as of the last collection
	}

	p := new(profile)
	err := pprof.Lookup(name).WriteTo(p, 0)
	return p, err
}

func profileCPU(stopping context.Context, r *host.Request) (*profile, error) {
	seconds, err := strconv.Atoi(cmp.Or(r.Query("seconds"), "30"))
	if err != nil || seconds < 1 || seconds > maxProfileSeconds {
		return nil, api.Errorf(api.BadRequest, "seconds must be a number from 1 to %d", maxProfileSeconds)
	}

	p := new(profile)
	if err := pprof.StartCPUProfile(p); err != nil {
		return nil, api.Errorf(api.Conflict, "start CPU profile: %v", err)
	}
	defer pprof.StopCPUProfile()

	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	stop := context.AfterFunc(stopping, cancel)
	defer stop()

	clock.Sleep(ctx, time.Duration(seconds)*time.Second)
	return p, nil
}
