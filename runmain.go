package cohort

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"sync"
	"syscall"
)

// Main runs a node that is configured by the process's command-line arguments, as `cohort run` does, and then exits the
// process. It calls prepare before the node starts, so that the application can register handlers, actions and
// callbacks.
//
// SIGTERM or SIGINT starts a graceful shutdown, and a second signal terminates the process immediately. The exit code
// is 0 after a graceful shutdown, 2 if the configuration cannot be loaded (prepare is then not called), and 1 for any
// other error. Errors are printed to standard error.
//
// SIGHUP only logs a warning, because an embedded node cannot reload. The node also survives the closing of its terminal
// or of the pipe that reads its output.
func Main(prepare func(*Node)) {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP, syscall.SIGPIPE) // child processes would inherit signal.Ignore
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
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	var wg sync.WaitGroup
	defer func() { signal.Stop(hangups); close(hangups); wg.Wait() }()
	wg.Go(func() {
		for range hangups {
			cmp.Or(n.Log, slog.Default()).Warn("ignoring SIGHUP: an embedded node cannot reload; restart the program instead")
		}
	})

	if err := n.Run(ctx); err != nil {
		fmt.Fprintln(stderr, err)
		return 1
	}
	return 0
}
