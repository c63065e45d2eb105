package main

import (
	"bytes"
	"context"
	"crypto/rand"
	_ "embed"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/daemons"
	"github.com/cohortd/cohort/internal/cluster"
)

// devIni is the configuration that the three nodes of "cohort dev" share. Per-node options are passed as arguments.
//
//go:embed dev.ini
var devIni string

func devCommand() *cobra.Command {
	var d devCluster
	cmd := &cobra.Command{
		Use: "dev", Short: "Run a local three-node cluster to try cohort", Args: exactArgs(0),
		Long: `Starts three nodes on 127.0.0.1 with temporary data, a cluster-wide rate limit
and a daemon that runs only on the lord (leader). Prints some commands to try
and a link to the dashboard, then follows the logs. Ctrl-C stops everything and
removes the data.

The nodes use 10 consecutive ports: three each for the dashboard, HTTP and
cluster traffic, then one for memcached. Several clusters can run side by side.`,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if cmd.Flags().Changed("base-port") && (d.basePort < 1 || d.basePort > maxBasePort) {
				return usageError{
					fmt.Errorf("--base-port %d is out of range: use 1 to %d, because the nodes need %d consecutive ports",
						d.basePort, maxBasePort, devPortCount),
				}
			}

			d.self, err = os.Executable()
			if err != nil {
				return err
			}

			d.console = newConsole(cmd.OutOrStdout())
			d.memcached, _ = exec.LookPath("memcached") // if it is missing, dev-daemon is used instead
			return d.run(cmd.Context())
		},
	}

	cmd.Flags().IntVar(&d.basePort, "base-port", 0, "first `port` to use (default: the first free range from 7401)")
	cmd.Flags().DurationVar(&d.restartAfter, "restart-after", 15*time.Second, "restart delay for a killed node")
	cmd.Flags().BoolVar(&d.debug, "log-debug", false, "include startup and debug messages in the logs")
	cmd.SetHelpTemplate(`{{.Long}}

Usage:
  {{.UseLine}}

Flags:
{{.LocalNonPersistentFlags | flagUsages 80}}`)
	return cmd
}

// devCluster is the local three-node cluster that "cohort dev" runs.
type devCluster struct {
	self         string // path of this binary
	memcached    string // path of memcached; empty if it is not installed
	restartAfter time.Duration
	basePort     int // 0 selects free ports
	debug        bool
	token        string // admin token of every node's API listener
	console      *console
	dir          string // temporary directory, removed on exit
	nodes        []*devNode
}

// devStartTimeout limits the time for the three nodes to form a cluster.
const devStartTimeout = time.Minute

func (d *devCluster) run(ctx context.Context) (err error) {
	start := time.Now()
	// Catch a second Ctrl-C, which would otherwise kill this process before it has stopped the nodes.
	again := make(chan os.Signal, 1)
	signal.Notify(again, shutdownSignals()...)
	defer signal.Stop(again)

	d.dir, err = os.MkdirTemp("", "cohort-dev-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(d.dir)) }()
	ports, err := d.prepare()
	if err != nil {
		return err
	}
	defer ports.release()
	defer func() { err = errors.Join(err, d.sweep(ctx)) }()

	ctx, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer func() {
		cancel(nil)
		d.waitForNodes(&wg, again)
	}()

	d.console.printf("starting three nodes with data in %s\n", d.dir)
	d.console.holdLogs()
	for _, n := range d.nodes {
		wg.Go(func() {
			if err := d.superviseNode(ctx, n); err != nil {
				cancel(err)
			}
		})
	}

	text := ""
	ready := waitFor(ctx, devStartTimeout, func() bool {
		if d.isReady(ctx) {
			text = d.welcomeText(ctx, time.Since(start))
		}
		return text != ""
	}) == nil

	d.console.printf("%s", text)
	d.console.releaseLogs(!ready || d.debug) // the routine messages of three starting nodes would scroll the text away
	if ready {
		<-ctx.Done()
	} else if ctx.Err() == nil {
		return fmt.Errorf("the three nodes did not form a cluster within %s; see the log above", devStartTimeout)
	}

	if cause := context.Cause(ctx); !errors.Is(cause, context.Canceled) {
		return cause
	}
	d.console.printf("\nstopping the daemons and nodes, then removing their data\n")
	return nil
}

// waitForNodes waits for the nodes to exit, which takes at most devStopTimeout. It prints a message for each repeated
// signal.
func (d *devCluster) waitForNodes(wg *sync.WaitGroup, again <-chan os.Signal) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		wg.Wait()
	}()

	signaled := false
	for {
		select {
		case <-done:
			return
		case <-again:
			if signaled { // the first signal is the one that started the shutdown
				d.console.printf("still stopping; a node that takes longer than %s will be killed\n", devStopTimeout)
			}
			signaled = true
		}
	}
}

// prepare writes the nodes' files and reserves their ports.
func (d *devCluster) prepare() (*portReservation, error) {
	d.token = rand.Text()
	if err := os.Symlink(d.self, filepath.Join(d.dir, "cohort")); err != nil {
		return nil, err
	}

	for _, file := range []struct {
		name, text string
	}{{"dev.ini", devIni}, {"secret", cluster.NewSecret() + "\n"}, {"tokens", "admin:" + d.token + "\n"}} {
		if err := os.WriteFile(filepath.Join(d.dir, file.name), []byte(file.text), 0o600); err != nil {
			return nil, err
		}
	}

	for i, valor := range []int{30, 20, 10} {
		n := &devNode{name: fmt.Sprintf("n%d", i+1), valor: valor}
		n.data = filepath.Join(d.dir, n.name)
		d.nodes = append(d.nodes, n)
	}

	ports, err := reservePorts(d.basePort)
	if err != nil {
		return nil, err
	}
	ports.assign(d.nodes)
	return ports, nil
}

// isReady reports whether every node sees all members, a lord and the cache, whether its ports are open, and whether
// the lord's daemon is running.
func (d *devCluster) isReady(ctx context.Context) bool {
	running := false
	for _, n := range d.nodes {
		s, err := n.status(ctx)
		if err != nil || len(s.Members) != len(d.nodes) || len(leaderProblems(s))+len(lordProblems(s)) > 0 || len(s.Caches) == 0 {
			return false
		}

		for _, one := range s.Daemons {
			running = running || one.State == daemons.Running.String()
		}

		for _, addr := range []string{n.http, n.api} {
			conn, err := net.DialTimeout("tcp", addr, time.Second)
			if err != nil {
				return false
			}
			conn.Close()
		}
	}
	return running
}

// waitFor polls ok until it returns true, ctx is done or the timeout expires.
func waitFor(ctx context.Context, timeout time.Duration, ok func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// welcomeText returns the table of nodes, the commands to try and the dashboard's URLs, or "" if no lord is running the
// daemon. Each command is a single line, indented by six spaces, that can be pasted as is. All other lines fit in 80
// columns. The URLs come last, so that they are visible in a short window.
func (d *devCluster) welcomeText(ctx context.Context, took time.Duration) string {
	var b bytes.Buffer
	fmt.Fprintf(&b, "\nready after %.1f s. Ctrl-C stops everything and removes the data.\n\n", took.Seconds())
	fmt.Fprintf(&b, "  %-6s%-7s%-16s%-23s%s\n", "NODE", "VALOR", "CLUSTER", "HTTP", "PID")
	lord := d.nodes[0]
	other := d.nodes[len(d.nodes)-1]
	daemon := ""
	pid := 0
	ports := []string{}
	for _, n := range d.nodes {
		note := ""
		if s, err := n.status(ctx); err == nil && len(s.Legions) > 0 && s.Legions[0].IsLord {
			lord = n
			note = "lord"
			for _, one := range s.Daemons {
				daemon = one.Name
				pid = one.PID
			}
		}

		row := fmt.Sprintf("  %-6s%-7d%-16s%-23s%-9d%s", n.name, n.valor, n.gossip, "http://"+n.http, n.pid(), note)
		fmt.Fprintln(&b, strings.TrimRight(row, " "))
		_, port, _ := net.SplitHostPort(n.http) // the address is valid
		ports = append(ports, port)
	}

	switch {
	case pid == 0:
		return ""
	case lord == other:
		other = d.nodes[0]
	}

	fmt.Fprintf(&b, "\n  %s, the lord, runs %s (pid %d)\n", lord.name, daemon, pid)
	if d.memcached == "" {
		fmt.Fprintf(&b, "  memcached is not installed: the lord runs a placeholder daemon instead\n")
	}

	cohort := daemons.ShellQuote(filepath.Join(d.dir, "cohort"))
	fmt.Fprintf(&b, `
Try these in another terminal:

  Hit the rate limit with 15 requests to three nodes: 10 pass, then 429.
      curl -s -o /dev/null -w '%%{http_code} ' 'http://127.0.0.1:{%s}/[1-5]'

  Show the clients with the most refused requests:
      %s limit top --data %s

  Show the cluster's status from any node (add --watch for a live view):
      %s status --data %s

  Increment a cluster-wide counter:
      %s cache inc visits --data %s

  Run a command under a cluster-wide lock. A second copy waits for the first.
      %s lock demo --data %s -- sh -c 'echo locked; sleep 5'

  Drain %s: another node takes over %s.
  After the second command, %s takes it back once it has been healthy for 10 s.
      %s drain --data %s
      %s drain --off --data %s

  Kill the current lord: another node runs %s within two seconds.
  The killed node restarts after %s.
      kill -9 $(cat %s)

`, strings.Join(ports, ","), cohort, daemons.ShellQuote(other.data),
		cohort, daemons.ShellQuote(other.data), cohort, daemons.ShellQuote(other.data),
		cohort, daemons.ShellQuote(other.data),
		lord.name, daemon, lord.name, cohort, daemons.ShellQuote(lord.data), cohort, daemons.ShellQuote(lord.data),
		daemon, d.restartAfter, daemons.ShellQuote(filepath.Join(d.dir, "lord.pid")))

	fmt.Fprintf(&b, "Open the dashboard. This link logs you in:\n\n  %s  %s\n\n", d.dashboardURL(other), other.name)
	fmt.Fprintf(&b, "The other nodes serve it too, in case you kill %s:\n\n", other.name)
	for _, n := range d.nodes {
		if n != other {
			fmt.Fprintf(&b, "  %s  %s\n", d.dashboardURL(n), n.name)
		}
	}
	fmt.Fprint(&b, "\nFollowing the logs:\n\n")
	return b.String()
}

// dashboardURL returns the address of n's dashboard. The page logs in with the token in the fragment.
func (d *devCluster) dashboardURL(n *devNode) string {
	return "http://" + n.api + "/#token=" + d.token
}

// sweep kills any processes left by nodes that were killed, since those can briefly outlive their node.
func (d *devCluster) sweep(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), devStopTimeout)
	defer cancel()
	var errs []error
	for _, n := range d.nodes {
		_, err := daemons.Sweep(ctx, filepath.Join(n.data, "guardians"), 0, d.self, slog.New(slog.DiscardHandler))
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// devDaemonCommand returns the hidden subcommand that "cohort dev" runs on the lord if memcached is not installed. It
// only waits for a signal.
func devDaemonCommand() *cobra.Command {
	return &cobra.Command{
		Use: "dev-daemon", Hidden: true, Args: exactArgs(0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			<-cmd.Context().Done()
			return nil
		},
	}
}

func (n *devNode) status(ctx context.Context) (api.Status, error) {
	return api.NewClient(n.data).Status(ctx)
}
