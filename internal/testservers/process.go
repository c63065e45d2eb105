package testservers

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"
)

// Process is a server that a test has started.
type Process struct {
	cmd  *exec.Cmd
	gone chan struct{} // closed when the process has ended
}

// Run starts a server and returns when it is ready; without ready, at once. It ends with the test. If it does not get that
// far, what it has said and the files of log are told.
func Run(t testing.TB, cmd *exec.Cmd, ready func() bool, log ...string) *Process {
	t.Helper()
	var said bytes.Buffer
	cmd.Stdout, cmd.Stderr = &said, &said
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	p := &Process{cmd, make(chan struct{})}
	go func() {
		cmd.Wait() // how it ends is seen by who waits for it
		close(p.gone)
	}()
	t.Cleanup(p.Kill)
	for deadline := time.Now().Add(30 * time.Second); ready != nil && !ready(); time.Sleep(5 * time.Millisecond) {
		why := ""
		select {
		case <-p.gone:
			why = "has ended"
		default:
			if time.Now().After(deadline) {
				why = "is not ready"
				p.Kill()
			}
		}
		if why != "" {
			for _, path := range log {
				text, _ := os.ReadFile(path)
				fmt.Fprintf(&said, "%s", text)
			}
			t.Fatalf("%s %s:\n%s", cmd.Path, why, &said)
		}
	}
	return p
}

// Kill ends the server without a word.
func (p *Process) Kill() {
	p.cmd.Process.Kill() // it may have ended
	<-p.gone
}

// Signal sends it a signal.
func (p *Process) Signal(sig os.Signal) { p.cmd.Process.Signal(sig) } // it may have ended
