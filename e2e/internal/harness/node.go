package harness

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/api"
)

// Node is one cohort node that runs as a real process.
type Node struct {
	Name      string
	Data      string       // data directory
	Gossip    string       // address of the cluster port
	HTTP      string       // address of the HTTP listener; empty means none
	Args      []string     // options after the configuration file
	Wrapper   []string     // optional wrapper command, such as unshare
	Namespace NetNamespace // nil means the host network
	Cgroup    string       // cgroup directory to run in; empty means none
	Binary    string       // overrides the default binary
	Config    string       // overrides the configuration file of the cluster
	Cluster   *Cluster
	Cmd       *exec.Cmd
	Done      chan struct{} // closed when the process has exited
	Log       *LogBuffer
}

// NetNamespace runs a function inside a network namespace.
type NetNamespace interface{ Inside(func() error) error }

// Start starts the node with the current values of its address fields.
func (p *Node) Start() {
	p.Cluster.T.Helper()
	var join []string
	for _, o := range p.Cluster.Nodes {
		join = append(join, o.Gossip)
	}

	args := append([]string{
		"run", cmp.Or(p.Config, p.Cluster.File), "--node", p.Name, "--data", p.Data, "--cluster", p.Gossip, "--cluster-join", strings.Join(join, ","),
		"--cluster-expect", strconv.Itoa(len(p.Cluster.Nodes)), "--cluster-secret-file", filepath.Join(p.Cluster.Dir, "secret"),
	}, p.Args...)

	if p.HTTP != "" {
		args = append(args, "--http-socket", p.HTTP)
	}
	args = append(append(slices.Clone(p.Wrapper), cmp.Or(p.Binary, Binary)), args...)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(os.Environ(), p.Cluster.EnvTag)
	cmd.Dir = p.Cluster.Dir
	if p.Log == nil {
		p.Log = &LogBuffer{}
	}

	cmd.Stdout, cmd.Stderr = p.Log, p.Log
	cmd.WaitDelay = time.Second // a daemon that outlives the node would keep the pipe open
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	start := cmd.Start
	if p.Namespace != nil {
		start = func() error { return p.Namespace.Inside(cmd.Start) }
	}

	if err := start(); err != nil {
		p.Cluster.T.Fatal(err)
	}
	if p.Cgroup != "" {
		if err := os.WriteFile(filepath.Join(p.Cgroup, "cgroup.procs"), []byte(strconv.Itoa(cmd.Process.Pid)), 0); err != nil {
			p.Cluster.T.Fatal(err)
		}
	}

	done := make(chan struct{})
	p.Cmd, p.Done = cmd, done
	go func() {
		defer close(done)
		_ = cmd.Wait() // callers check ProcessState
	}()
}

// Signal sends sig to the node process only.
func (p *Node) Signal(sig syscall.Signal) {
	p.Cluster.T.Helper()
	if err := p.Cmd.Process.Signal(sig); err != nil {
		p.Cluster.T.Fatalf("signal %s: %v", p.Name, err)
	}
}

// Kill sends SIGKILL to the node process only, not to its guardians and daemons, and waits for it to exit.
func (p *Node) Kill() {
	p.Cluster.T.Helper()
	p.Signal(syscall.SIGKILL)
	<-p.Done
}

// Stop sends SIGTERM and expects exit code 0 within 30 s.
func (p *Node) Stop() {
	p.Cluster.T.Helper()
	p.Signal(syscall.SIGTERM)
	select {
	case <-p.Done:
	case <-time.After(30 * time.Second):
		p.Cluster.T.Fatalf("%s did not stop within 30 s of SIGTERM", p.Name)
	}
	if code := p.Cmd.ProcessState.ExitCode(); code != 0 {
		p.Cluster.T.Errorf("%s exited with %d after SIGTERM, want 0", p.Name, code)
	}
}

// Running reports whether the process has been started and has not exited.
func (p *Node) Running() bool {
	if p.Done == nil {
		return false
	}
	select {
	case <-p.Done:
		return false
	default:
		return true
	}
}

// Status queries the node through its admin socket.
func (p *Node) Status() (api.Status, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return api.NewClient(p.Data).Status(ctx)
}

// Cache runs one cache operation through the node's admin socket.
func (p *Node) Cache(r api.CacheRequest) (api.CacheResponse, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return api.NewClient(p.Data).Cache(ctx, r)
}

// PauseAndWait sends SIGSTOP to the node, and waits until it has stopped.
func (p *Node) PauseAndWait() {
	p.Cluster.T.Helper()
	p.Signal(syscall.SIGSTOP)
	if err := unix.Waitid(unix.P_PID, p.Cmd.Process.Pid, nil, unix.WSTOPPED|unix.WNOWAIT, nil); err != nil {
		p.Cluster.T.Fatal(err)
	}
}

// Readyz returns the status code of /readyz on the admin socket, or 0 if there is no response.
func (p *Node) Readyz() int {
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(p.Data, api.SocketName))
		},
	}}
	resp, err := client.Get("http://node/readyz")
	if err != nil {
		return 0
	}
	resp.Body.Close()
	return resp.StatusCode
}
