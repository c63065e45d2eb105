package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/internal/testenv"
)

// Command is a process that uses the app socket of one node, usually cohort lock itself.
type Command struct {
	*exec.Cmd
	t           *testing.T
	Out, ErrOut LogBuffer
	done        chan struct{}
}

// Launch starts the command, and returns l.
func (l *Command) Launch() *Command {
	l.t.Helper()
	if err := l.Start(); err != nil {
		l.t.Fatal(err)
	}
	go func() {
		defer close(l.done)
		_ = l.Wait() // code checks ProcessState
	}()
	return l
}

// Exited reports whether the command has exited.
func (l *Command) Exited() bool {
	select {
	case <-l.done:
		return true
	default:
		return false
	}
}

// Code waits for the process and returns its exit code, or the negated number of the signal that killed it.
func (l *Command) Code() int {
	l.t.Helper()
	WaitUntil(l.t, fmt.Sprint("exit of ", l.Args), l.Exited)
	if status := l.ProcessState.Sys().(syscall.WaitStatus); status.Signaled() {
		return -int(status.Signal())
	}
	return l.ProcessState.ExitCode()
}

// Expect waits for the process. Its standard error must contain message, or be empty if message is.
func (l *Command) Expect(code int, message string) {
	l.t.Helper()
	if got, text := l.Code(), l.ErrOut.String(); got != code || !strings.Contains(text, message) || message == "" && text != "" {
		l.t.Errorf("%q: code %d, stderr %q; want %d, %q", l.Args, got, text, code, message)
	}
}

// WaitOutput waits until the standard output contains text, and returns l.
func (l *Command) WaitOutput(text string) *Command {
	l.t.Helper()
	has := func() bool { return strings.Contains(l.Out.String(), text) }
	WaitUntil(l.t, "output "+text, func() bool { return has() || l.Exited() })
	if !has() {
		l.t.Fatalf("%q exited with %d before it printed %q: %s%s", l.Args, l.Code(), text, &l.Out, &l.ErrOut)
	}
	return l
}

// IdleScript prints "ready", and then runs until it is stopped.
const IdleScript = "echo ready; while :; do sleep 0.05; done"

// Output runs a program in dir and returns its standard output and error. The program must succeed.
func Output(t *testing.T, dir, program string, args ...string) string {
	t.Helper()
	cmd := exec.Command(testenv.RequireProgram(t, program), args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", program, strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out))
}

// StartAdmin starts a cohort command on the node's admin socket. args is split at spaces.
func (p *Node) StartAdmin(args string) *Command {
	return p.AppCommand(append([]string{Binary, "--data", p.Data}, strings.Fields(args)...)...).Launch()
}

// WaitAdminOutput repeats a command until its output matches pattern.
func (p *Node) WaitAdminOutput(args, pattern string) {
	t := p.Cluster.T
	t.Helper()
	var output string
	defer func() { t.Logf("cohort %s:\n%s", args, output) }()
	WaitUntil(t, "output "+pattern, func() bool {
		l := p.StartAdmin(args)
		l.Code()
		output = l.Out.String()
		return regexp.MustCompile(pattern).MatchString(output)
	})
}

// AppCommand prepares a command that runs in the cluster's directory, without a terminal, with cohort in its PATH.
func (p *Node) AppCommand(args ...string) *Command {
	c := p.Cluster
	l := &Command{Cmd: exec.Command(args[0], args[1:]...), t: c.T, done: make(chan struct{})}
	l.Env = append(os.Environ(), c.EnvTag, "COHORT_APP_SOCKET="+filepath.Join(c.Dir, p.Name+".sock"), "PATH="+filepath.Dir(Binary)+":"+os.Getenv("PATH"))
	l.Dir, l.Stdout, l.Stderr, l.WaitDelay = c.Dir, &l.Out, &l.ErrOut, time.Second
	l.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return l
}

// LockScript starts a shell script under cohort lock. options is the lock's name, followed by flags.
func (p *Node) LockScript(options, script string) *Command {
	return p.AppCommand(slices.Concat([]string{Binary, "lock"}, strings.Fields(options), []string{"--", "sh", "-c", script})...).Launch()
}

// Cohort runs a cohort command and returns its combined output and exit code.
func (c *Cluster) Cohort(args ...string) (string, int) {
	c.T.Helper()
	cmd := exec.Command(Binary, args...)
	cmd.Dir = c.Dir
	out, err := cmd.CombinedOutput()
	if _, isExit := err.(*exec.ExitError); err != nil && !isExit {
		c.T.Fatal(err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

// WaitWaiters waits until the named lock has n waiters.
func (c *Cluster) WaitWaiters(name string, n int) {
	c.T.Helper()
	WaitUntil(c.T, fmt.Sprint(n, " waiters for ", name), func() bool {
		list, _ := api.NewClient(c.Nodes[0].Data).Locks(c.T.Context())
		return slices.ContainsFunc(list.Locks, func(l api.Lock) bool { return l.Name == name && l.Waiters == n })
	})
}

// ExpectCommand runs cohort with args and checks its exit code and that its output contains text.
func (c *Cluster) ExpectCommand(code int, text string, args ...string) {
	c.T.Helper()
	if out, got := c.Cohort(args...); got != code || !strings.Contains(out, text) {
		c.T.Errorf("cohort %s = %d, %q; want %d and %q", strings.Join(args, " "), got, out, code, text)
	}
}
