package rollout

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
)

// connectTimeout limits one attempt to connect to an upstream, so that the reply arrives before the API request times out.
const connectTimeout = api.DefaultTimeout / 2

var upstreamMethod = host.Method[string, api.UpstreamCheck]{Name: "rollout.upstream"}

// RegisterUpstreamCheck adds the route with which a rollout makes any node call its connect. The node itself must connect,
// because an address such as localhost:8080 differs between machines. connect must ignore addresses that are not configured.
func RegisterUpstreamCheck(h *host.Host, connect func(ctx context.Context, addr string) error) {
	upstreamMethod.Register(h, func(ctx context.Context, _, addr string) (result api.UpstreamCheck, _ error) {
		ctx, cancel := context.WithTimeout(ctx, connectTimeout)
		defer cancel()

		if err := connect(ctx, addr); err != nil {
			result.Failure = err.Error()
		}
		return result, nil
	})

	h.AddRoutes([]host.Route{{Pattern: "POST /v1/rollout/upstream", Scope: host.ScopeLocal, Handle: func(r *host.Request) (any, error) {
		query := r.URL.Query()
		if query.Get("node") == "" || query.Get("address") == "" {
			return nil, api.Errorf(api.BadRequest, "the parameters node and address are required")
		}
		return upstreamMethod.Call(r.Context(), h, query.Get("node"), query.Get("address"))
	}}})
}

// checkUpstreams makes the node with the status s connect to addrs. It returns those that failed, and an error that names them.
func checkUpstreams(ctx context.Context, client adminClient, s api.Status, addrs []string) (failed []string, _ error) {
	errs := make([]error, len(addrs))
	var wg sync.WaitGroup
	for i, addr := range addrs {
		wg.Go(func() {
			result, err := client.CheckUpstream(ctx, s.ID, addr)
			if err != nil {
				errs[i] = fmt.Errorf("check new upstream %s on %s: %w", addr, s.Node, err)
			} else if result.Failure != "" {
				errs[i] = fmt.Errorf("new upstream %s accepts no connection from %s: %s", addr, s.Node, result.Failure)
			}
		})
	}
	wg.Wait()

	for i, addr := range addrs {
		if errs[i] != nil {
			failed = append(failed, addr)
		}
	}
	return failed, errors.Join(errs...)
}
