package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cohortd/cohort/daemons"
)

// devStopTimeout is how long a node may take to stop before it is killed. It covers the default grace periods of its requests,
// its legions and its local daemons, which stop in that order.
const devStopTimeout = 90 * time.Second

// devNode is one node process of "cohort dev".
type devNode struct {
	name                     string
	valor                    int
	api, gossip, http, cache string // listen addresses
	data                     string
	proc                     atomic.Pointer[os.Process]
}

func (n *devNode) pid() int {
	if p := n.proc.Load(); p != nil {
		return p.Pid
	}
	return 0
}

// nodeArgs returns the command-line arguments for n.
func (d *devCluster) nodeArgs(n *devNode) []string {
	var all []string
	for _, o := range d.nodes {
		all = append(all, o.gossip)
	}

	args := []string{
		"run", filepath.Join(d.dir, "dev.ini"), "--node", n.name, "--data", n.data,
		"--cluster", n.gossip, "--cluster-join", strings.Join(all, ","), "--cluster-secret-file", filepath.Join(d.dir, "secret"),
		"--http-socket", n.http, "--api", n.api, "--api-token-file", filepath.Join(d.dir, "tokens"),
		"--legion", fmt.Sprintf("dev %d", n.valor),
	}

	// While the node is lord, lord.pid holds its PID. The hooks use only shell built-ins, and are the same on all nodes.
	pidFile := filepath.Join(d.dir, n.name+".pid")
	lordFile := daemons.ShellQuote(filepath.Join(d.dir, "lord.pid"))
	args = append(args, "--pidfile", pidFile, "--legion-unlord", "dev cmd:: >"+lordFile, "--legion-on-stop-failure", "dev continue",
		"--legion-lord", fmt.Sprintf("dev cmd:read pid <%s/$COHORT_NODE.pid; echo $pid >%s", daemons.ShellQuote(d.dir), lordFile))
	args = append(args, d.daemonArgs(n)...)
	if d.debug {
		args = append(args, "--log-debug")
	}
	return args
}

// daemonArgs returns the option for the daemon that n runs while it is lord.
func (d *devCluster) daemonArgs(n *devNode) []string {
	name := "placeholder-daemon"
	command := daemons.ShellQuote(filepath.Join(d.dir, "cohort")) + " dev-daemon"
	if d.memcached != "" {
		host, port, _ := net.SplitHostPort(n.cache) // the address is valid
		name = "memcached"
		command = fmt.Sprintf("%s -l %s -p %s -m 16", daemons.ShellQuote(d.memcached), host, port)
		if os.Geteuid() == 0 {
			command += " -u nobody" // memcached refuses to run as root
		}
	}

	command = "echo started on $COHORT_NODE in epoch $COHORT_EPOCH; exec " + command
	escaped := strings.NewReplacer(`\`, `\\`, ",", `\,`).Replace(command)
	return []string{"--legion-attach-daemon2", "dev name=" + name + ",cmd=" + escaped}
}

// superviseNode runs a node and restarts it after it exits. It returns an error instead if the node exits on its own
// before it is ready, or with a configuration error, because a restart would fail the same way.
func (d *devCluster) superviseNode(ctx context.Context, n *devNode) error {
	for {
		output, ready, err := d.runNodeOnce(ctx, n)
		if ctx.Err() != nil {
			return nil
		}

		var exit *exec.ExitError
		killed := errors.As(err, &exit) && !exit.Exited()
		failure := fmt.Errorf("node %s failed to start: %s: %s", n.name, describeExit(err), output)
		switch {
		case killed: // restart it
		case exit != nil && exit.ExitCode() == 2:
			return usageError{failure}
		case !ready:
			return failure
		}

		d.console.logf(true, "%s exited (%v); restarting in %s\n", d.console.nodeLabel(n.name), describeExit(err), d.restartAfter)
		select {
		case <-time.After(d.restartAfter):
		case <-ctx.Done():
			return nil
		}
	}
}

// describeExit formats the result of exec.Cmd.Wait.
func describeExit(err error) string {
	if err == nil {
		return "exit status 0"
	}
	return err.Error()
}

// runNodeOnce runs a node until it exits, and sends it SIGTERM when ctx is done. It returns the node's non-log output,
// which explains a startup failure, and whether the node became ready.
func (d *devCluster) runNodeOnce(ctx context.Context, n *devNode) (output string, ready bool, err error) {
	// Pdeathsig fires when the parent thread exits, so lock the thread. The node then gets it only if this process is
	// killed.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	log := &logPrinter{node: n.name, console: d.console}
	cmd := exec.CommandContext(ctx, d.self, d.nodeArgs(n)...)
	cmd.Stderr = log
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = devStopTimeout

	// Use a separate process group, so that Ctrl-C reaches only this process and each node gets exactly one signal.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	if err := cmd.Start(); err != nil {
		return "", false, err
	}

	if n.proc.Swap(cmd.Process) != nil {
		d.console.logf(true, "%s restarted, pid %d\n", d.console.nodeLabel(n.name), cmd.Process.Pid)
	}

	err = cmd.Wait()
	log.flush()
	return strings.Join(log.plainLines, "; "), log.ready, err
}
