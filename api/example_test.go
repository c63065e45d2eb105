package api_test

import (
	"context"
	"fmt"
	"os"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/host"
	"github.com/cohortd/cohort/internal/host/apiserver"
)

func ExampleClient() {
	dir, err := os.MkdirTemp("", "example-")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(dir)

	l, err := apiserver.Listen(dir) // the node's side
	if err != nil {
		panic(err)
	}

	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error)
	inc := func(*host.Request) (any, error) { return api.CacheResponse{Number: new(int64(1))}, nil }
	go func() {
		done <- apiserver.Serve(ctx, l, []host.Route{{Pattern: "POST /v1/cache", Scope: host.ScopeUse, Handle: inc}})
	}()

	visits, err := api.NewClient(dir).Cache(ctx, api.CacheRequest{Verb: "inc", Key: "visits"})
	fmt.Println(*visits.Number, err)
	stop()
	fmt.Println(<-done)
	_, err = api.NewClient(dir).Status(context.Background())
	fmt.Println(err.(*api.Error).Kind)
	// Output:
	// 1 <nil>
	// <nil>
	// unreachable
}
