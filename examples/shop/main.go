// Command shop is an application with an embedded cohort node. It numbers orders with a cluster-wide counter and runs a
// periodic report on the lord only. It runs on one machine or on three:
//
//	go run ./examples/shop examples/shop/shop.ini
//	curl -u alice:secret http://127.0.0.1:8080/shop
package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"time"

	"github.com/cohortd/cohort"
)

func main() {
	cohort.Main(func(node *cohort.Node) {
		orders := node.Cache("orders")
		node.Handle("/shop", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			number, err := orders.Inc(r.Context(), "last", 1, 0)
			if err != nil {
				http.Error(w, "the order may not have been recorded", http.StatusServiceUnavailable)
				return
			}
			fmt.Fprintf(w, "order %d is for %s\n", number, r.Header.Get("Remote-User"))
		}))

		node.Legion("shop").OnLord(func(ctx context.Context) {
			for ctx.Err() == nil { // on one node of the cluster at a time
				last, _, err := orders.Get(ctx, "last")
				log.Printf("orders so far: %s, %v", last, err)
				select {
				case <-time.After(time.Minute):
				case <-ctx.Done():
				}
			}
		})
	})
}
