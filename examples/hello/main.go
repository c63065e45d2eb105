// Command hello is a minimal application with an embedded cohort node:
//
//	go run ./examples/hello --http-socket 127.0.0.1:8080
package main

import (
	"fmt"
	"net/http"

	"github.com/cohortd/cohort"
)

func main() {
	cohort.Main(func(node *cohort.Node) {
		node.Handle("/hello", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprintf(w, "hello from %s\n", r.URL.Path)
		}))
	})
}
