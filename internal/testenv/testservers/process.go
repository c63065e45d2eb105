package testservers

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"
)

// Process is a server process started by a test.
type Process struct {
	cmd    *exec.Cmd
	exited chan struct{} // closed when the process has exited
}

// Run starts a server and waits until ready returns true; with a nil ready it returns immediately. The server is killed
// when the test finishes. If it exits early or is not ready within 30 s, the test fails with its output and the
// contents of the log files.
func Run(t testing.TB, cmd *exec.Cmd, ready func() bool, log ...string) *Process {
	t.Helper()
	var output bytes.Buffer
	cmd.Stdout = &output
	cmd.Stderr = &output
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	p := &Process{cmd, make(chan struct{})}
	go func() {
		cmd.Wait() // an early exit is detected through the channel
		close(p.exited)
	}()

	t.Cleanup(p.Kill)
	for deadline := time.Now().Add(30 * time.Second); ready != nil && !ready(); time.Sleep(5 * time.Millisecond) {
		problem := ""
		select {
		case <-p.exited:
			problem = "exited early"
		default:
			if time.Now().After(deadline) {
				problem = "is not ready"
				p.Kill()
			}
		}

		if problem != "" {
			for _, path := range log {
				text, _ := os.ReadFile(path)
				fmt.Fprintf(&output, "%s", text)
			}
			t.Fatalf("%s %s:\n%s", cmd.Path, problem, &output)
		}
	}
	return p
}

// Kill sends SIGKILL to the server and waits for it to exit.
func (p *Process) Kill() {
	p.cmd.Process.Kill() // it may already have exited
	<-p.exited
}

// Signal sends sig to the server.
func (p *Process) Signal(sig os.Signal) { p.cmd.Process.Signal(sig) } // it may already have exited
