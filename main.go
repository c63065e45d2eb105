package cohort

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
)

// Main runs a node that is configured by the process's command-line arguments, as `cohort run` does, and then exits the
// process. It calls prepare before the node starts, so that the application can register handlers, actions and
// callbacks.
//
// SIGTERM or SIGINT starts a graceful shutdown, and a second signal terminates the process immediately. The exit code
// is 0 after a graceful shutdown, 2 if the configuration cannot be loaded (prepare is then not called), and 1 for any
// other error. Errors are printed to standard error.
func Main(prepare func(*Node)) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // restore the default action for a second signal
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
