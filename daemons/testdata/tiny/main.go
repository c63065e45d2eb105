// Command tiny is a minimal node that starts one guardian. Tests use it to measure the guardian's memory use.
package main

import (
	"fmt"
	"io"
	"log/slog"
	"os"

	"github.com/cohortd/cohort/daemons"
)

func main() {
	var ds []daemons.Daemon
	for _, command := range os.Args[1:] {
		ds = append(ds, daemons.Daemon{Command: command})
	}
	g, err := daemons.Start(daemons.Spec{Daemons: ds, Forever: true}, "", slog.New(slog.DiscardHandler))
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Println(g.PID())
	io.Copy(io.Discard, os.Stdin) // until the test closes it
	g.Stop(0)
	<-g.Down()
}
