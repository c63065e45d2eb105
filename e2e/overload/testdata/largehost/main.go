// Command largehost embeds a node, and loads 280 MiB of its own data on a request for /load. It takes the arguments of
// `cohort run`, including "run".
package main

import (
	"bytes"
	"net/http"
	"os"
	"sync"

	"github.com/cohortd/cohort"
)

var data = sync.OnceValue(func() []byte { return bytes.Repeat([]byte{1}, 280<<20) })

func main() {
	os.Args = os.Args[1:] // drops "run"
	cohort.Main(func(n *cohort.Node) { n.Handle("/load", http.HandlerFunc(load)) })
}

func load(http.ResponseWriter, *http.Request) { data() }
