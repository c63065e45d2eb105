package harness

import (
	"embed"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

//go:embed testdata/pyclient
var pythonFiles embed.FS

// NewPythonCluster is like NewCluster. The directory of the cluster also holds the files of testdata/pyclient.
func NewPythonCluster(t *testing.T, n int, ini string, extra func(int) []string) *Cluster {
	t.Helper()
	testenv.RequireProgram(t, "/usr/bin/python3")
	c := NewCluster(t, n, ini, extra)
	files, _ := fs.Sub(pythonFiles, "testdata/pyclient") // the path is valid
	if err := os.CopyFS(c.Dir, files); err != nil {
		t.Fatal(err)
	}
	return c
}

// Python returns a command that runs Python as a user would: beside the output of cohort python-module.
func (p *Node) Python(args ...string) *exec.Cmd {
	c := p.Cluster
	if module := filepath.Join(c.Dir, "cohort.py"); !Exists(module) {
		source, _ := c.Cohort("python-module")
		WriteFile(c.T, module, source)
	}
	cmd := exec.CommandContext(c.T.Context(), "/usr/bin/python3", args...)
	cmd.Dir, cmd.Env = c.Dir, append(os.Environ(), "COHORT_DATA="+p.Data, c.EnvTag)
	return cmd
}

// StartAppSocketNode starts a cluster of one node with an app socket, and returns the node and the path of the socket.
func StartAppSocketNode(t *testing.T, ini string) (*Node, string) {
	t.Helper()
	c := NewPythonCluster(t, 1, ini, nil)
	n := c.Nodes[0]
	socket := filepath.Join(c.Dir, "app.sock")
	n.Args = []string{"--app-socket", socket}

	c.StartAll()
	c.WaitReady()
	return n, socket
}

// ReportingApp returns a Python application that responds with the value of an expression.
func ReportingApp(expression string) string {
	return "import os, sys\ndef application(environ, start_response):\n    start_response('200 OK', [])\n    return [str(" + expression + ").encode()]\n"
}
