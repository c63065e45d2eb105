package cohort

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
)

// Main is all that the main function of a program needs. It runs a node as `cohort run` does, by the arguments of the
// program, and prepare gives it what the program has for it: handlers, actions, functions of a lord.
//
// SIGTERM and SIGINT have the node hand over what it leads, and the program ends with 0; a second one ends it at once. A
// mistake in the ini or in the arguments ends it with 2 before prepare is called, and other trouble with 1; both are told on
// the standard error. Main does not return.
func Main(prepare func(*Node)) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // the next one has its usual effect
	os.Exit(run(ctx, os.Args[1:], prepare, os.Stderr))
}

func run(ctx context.Context, args []string, prepare func(*Node), stderr io.Writer) int {
	n, err := New(args...)
	if err != nil {
		fmt.Fprintln(stderr, err)
		return 2
	}
	prepare(n)
	if err := n.Run(ctx); err != nil {
		fmt.Fprintln(stderr, err)
		return 1
	}
	return 0
}
