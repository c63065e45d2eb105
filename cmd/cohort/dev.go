package main

import (
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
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
and a daemon that runs only on the lord (leader). Prints the addresses and some
commands to try, then follows the logs. Ctrl-C stops everything and removes the
data.`,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if d.self, err = os.Executable(); err != nil {
				return err
			}
			d.console = newConsole(cmd.OutOrStdout())
			d.memcached, _ = exec.LookPath("memcached") // if it is missing, dev-daemon is used instead
			return d.run(cmd.Context())
		},
	}
	cmd.Flags().DurationVar(&d.restartAfter, "restart-after", 15*time.Second, "restart delay for a killed node")
	cmd.Flags().BoolVar(&d.debug, "log-debug", false, "include debug messages in the logs")
	cmd.SetHelpTemplate(`{{.Long}}

Usage:
  {{.UseLine}}

Flags:
{{.LocalNonPersistentFlags.FlagUsages}}`)
	return cmd
}

// devCluster is the local three-node cluster that "cohort dev" runs.
type devCluster struct {
	self         string // path of this binary
	memcached    string // path of memcached; empty if it is not installed
	restartAfter time.Duration
	debug        bool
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

	if d.dir, err = os.MkdirTemp("", "cohort-dev-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(d.dir)) }()
	reservation, err := d.prepare()
	if err != nil {
		return err
	}
	defer reservation.Close()
	defer func() { err = errors.Join(err, d.sweep(ctx)) }()

	ctx, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer func() {
		cancel(nil)
		d.waitForNodes(&wg, again)
	}()
	d.console.printf("starting three nodes with data in %s\n", d.dir)
	for _, n := range d.nodes {
		wg.Go(func() {
			if err := d.superviseNode(ctx, n); err != nil {
				cancel(err)
			}
		})
	}
	text := ""
	if waitFor(ctx, devStartTimeout, func() bool {
		if d.isReady(ctx) {
			text = d.welcomeText(ctx, time.Since(start))
		}
		return text != ""
	}) == nil {
		d.console.printf("%s", text)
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

// prepare writes the nodes' files and reserves their ports. Closing the result releases the reservation.
func (d *devCluster) prepare() (reservation io.Closer, err error) {
	if err := os.Symlink(d.self, filepath.Join(d.dir, "cohort")); err != nil {
		return nil, err
	}
	for _, file := range []struct {
		name, text string
	}{{"dev.ini", devIni}, {"secret", cluster.NewSecret() + "\n"}} {
		if err := os.WriteFile(filepath.Join(d.dir, file.name), []byte(file.text), 0o600); err != nil {
			return nil, err
		}
	}
	for i, valor := range []int{30, 20, 10} {
		n := &devNode{name: fmt.Sprintf("n%d", i+1), valor: valor}
		n.data = filepath.Join(d.dir, n.name)
		d.nodes = append(d.nodes, n)
	}
	return reservePorts(d.nodes)
}

// reservePorts assigns free ports to the nodes, starting at 7401, 8081 and 11311 and moving up in steps of ten. It
// holds an abstract unix socket as a lock, so that another "cohort dev" skips these ports even before the nodes listen.
func reservePorts(nodes []*devNode) (reservation io.Closer, err error) {
	for shift := 0; shift < 1000; shift += 10 {
		taken, err := net.Listen("unix", fmt.Sprintf("@cohort-dev-%d", 7401+shift))
		if err != nil {
			continue
		}
		free := true
		for i, n := range nodes {
			for addr, port := range map[*string]int{&n.gossip: 7401, &n.http: 8081, &n.cache: 11311} {
				*addr = fmt.Sprintf("127.0.0.1:%d", port+shift+i)
				free = free && isPortFree(*addr)
			}
		}
		if free {
			return taken, nil
		}
		taken.Close()
	}
	return nil, errors.New("no free ports on 127.0.0.1: 7401 to 8393, 8081 to 9073 and 11311 to 12303 were tried")
}

func isPortFree(addr string) bool {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return false
	}
	defer l.Close()
	p, err := net.ListenPacket("udp", addr)
	if err != nil {
		return false
	}
	p.Close()
	return true
}

// isReady reports whether every node sees all members, a lord, the cache and its HTTP port, and the lord's daemon is
// running.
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
		conn, err := net.DialTimeout("tcp", n.http, time.Second)
		if err != nil {
			return false
		}
		conn.Close()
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

// welcomeText returns the table of nodes and the commands to try, or "" if no lord is running the daemon. Each command
// is a single line, indented by six spaces, that can be pasted as is. All other lines fit in 80 columns.
func (d *devCluster) welcomeText(ctx context.Context, took time.Duration) string {
	var b bytes.Buffer
	fmt.Fprintf(&b, "\nready after %.1f s. Ctrl-C stops everything and removes the data.\n\n", took.Seconds())
	fmt.Fprintf(&b, "  %-6s%-7s%-16s%-23s%s\n", "NODE", "VALOR", "CLUSTER", "HTTP", "PID")
	lord, other := d.nodes[0], d.nodes[len(d.nodes)-1]
	daemon, pid, ports := "", 0, []string{}
	for _, n := range d.nodes {
		note := ""
		if s, err := n.status(ctx); err == nil && len(s.Legions) > 0 && s.Legions[0].IsLord {
			lord, note = n, "lord"
			for _, one := range s.Daemons {
				daemon, pid = one.Name, one.PID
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

  Show the cluster's status from any node:
      %s status --data %s

  Increment a cluster-wide counter:
      %s cache inc visits --data %s

  Drain the lord: another node takes over %s.
  After the second command, %s takes it back within 10 s.
      %s drain --data %s
      %s drain --off --data %s

  Kill the lord: another node runs %s within two seconds.
  %s restarts after %s and becomes lord again 10 s later.
      kill -9 %d

Following the logs:

`, strings.Join(ports, ","), cohort, daemons.ShellQuote(other.data),
		cohort, daemons.ShellQuote(other.data), cohort, daemons.ShellQuote(other.data),
		daemon, lord.name, cohort, daemons.ShellQuote(lord.data), cohort, daemons.ShellQuote(lord.data),
		daemon, lord.name, d.restartAfter, lord.pid())
	return b.String()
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
// only prints a line every minute.
func devDaemonCommand() *cobra.Command {
	return &cobra.Command{
		Use: "dev-daemon", Hidden: true, Args: exactArgs(0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			tick := time.NewTicker(time.Minute)
			defer tick.Stop()
			for {
				fmt.Fprintf(cmd.OutOrStdout(), "placeholder for memcached: legion %s, node %s, epoch %s\n",
					os.Getenv("COHORT_LEGION"), os.Getenv("COHORT_NODE"), os.Getenv("COHORT_EPOCH"))
				select {
				case <-tick.C:
				case <-cmd.Context().Done():
					return nil
				}
			}
		},
	}
}

func (n *devNode) status(ctx context.Context) (api.Status, error) {
	return api.NewClient(n.data).Status(ctx)
}
