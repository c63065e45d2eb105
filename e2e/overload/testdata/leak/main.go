// Command leak embeds a node whose handler at /leak retains 1 MiB per request for 20 s. It stands for a leak that no budget
// knows. It takes the arguments of `cohort run`, including "run".
package main

import (
	"bytes"
	"net/http"
	"os"
	"runtime"
	"time"

	"github.com/cohortd/cohort"
)

func main() {
	os.Args = os.Args[1:] // drops "run"
	cohort.Main(func(n *cohort.Node) { n.Handle("/leak", http.HandlerFunc(leak)) })
}

func leak(http.ResponseWriter, *http.Request) {
	retained := bytes.Repeat([]byte{1}, 1<<20)
	time.AfterFunc(20*time.Second, func() { runtime.KeepAlive(retained) })
}
