package cohort_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"os"
	"time"

	"github.com/cohortd/cohort"
	"github.com/cohortd/cohort/router"
)

// This example runs a standalone node without a configuration file and increments a counter.
func Example() {
	data, err := os.MkdirTemp("", "cohort-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(data)

	node, err := cohort.New("--node", "n1", "--data", data, "--cache2", "name=numbers,items=100")
	if err != nil {
		log.Fatal(err)
	}

	node.Log = slog.New(slog.DiscardHandler)
	ctx, stop := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- node.Run(ctx) }()
	<-node.Ready()

	opCtx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	for range 2 {
		fmt.Println(node.Cache("numbers").Inc(opCtx, "tickets", 1, 0))
	}

	stop()
	fmt.Println("ended:", <-done)
	// Output:
	// 1 <nil>
	// 2 <nil>
	// ended: <nil>
}

// This is a complete application. It accepts the arguments of `cohort run`.
func ExampleMain() {
	cohort.Main(func(node *cohort.Node) {
		node.Handle("/hello", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprintf(w, "hello from %s\n", r.URL.Path)
		}))
	})
}

// This example adds an action for rules such as "route = ^/shop hours:9-17".
func ExampleNode_RegisterAction() {
	cohort.Main(func(node *cohort.Node) {
		node.RegisterAction("hours", func(args string, _ *router.RuleScope) (router.Action, error) {
			var from, to int
			if _, err := fmt.Sscanf(args, "%d-%d", &from, &to); err != nil {
				return nil, fmt.Errorf("%q is not FROM-TO: %w", args, err)
			}

			return func(r *router.Request) router.Verdict {
				if h := time.Now().Hour(); h < from || h >= to {
					return r.Fail(&router.StatusError{Status: http.StatusServiceUnavailable, Err: errors.New("closed")})
				}
				return router.Next
			}, nil
		})
	})
}

// The configuration handles authentication, for example with "route = ^/shop basicauth:shop,alice:secret".
func ExampleNode_Handle() {
	node, err := cohort.New("node.ini")
	if err != nil {
		log.Fatal(err)
	}
	node.Handle("/shop", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "Hello %s\n", r.Header.Get("Remote-User"))
	}))
	log.Fatal(node.Run(context.Background()))
}

// One node at a time sends the invoices. It passes its epoch as a fencing token, so that the receiver can
// reject a former lord.
func ExampleLegion_OnLord() {
	node, err := cohort.New("node.ini")
	if err != nil {
		log.Fatal(err)
	}

	bills := node.Legion("bills")
	bills.OnLord(func(ctx context.Context) {
		epoch := bills.Epoch()
		for ctx.Err() == nil {
			fmt.Println("sending due invoices with fencing token", epoch)
			select {
			case <-time.After(time.Minute):
			case <-ctx.Done():
			}
		}
	})
	log.Fatal(node.Run(context.Background()))
}
