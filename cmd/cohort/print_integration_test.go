//go:build integration

package main

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestConsoleUsesColorOnlyOnTerminal(t *testing.T) {
	terminal, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		testenv.SkipOrFail(t, "no pseudo terminal here: "+err.Error())
	}
	defer terminal.Close()

	t.Setenv("TERM", "xterm")
	t.Setenv("NO_COLOR", "")
	if s := newConsole(terminal); !s.useColor || s.nodeLabel("n1") == s.nodeLabel("n2") || !strings.Contains(s.nodeLabel("n1"), "n1\x1b[0m") {
		t.Errorf("on a terminal n1 is %q, n2 is %q", s.nodeLabel("n1"), s.nodeLabel("n2"))
	}
	if s := newConsole(new(bytes.Buffer)); s.nodeLabel("n1") != "n1" {
		t.Errorf("in a file n1 is %q", s.nodeLabel("n1"))
	}

	t.Setenv("NO_COLOR", "1")
	if s := newConsole(terminal); s.nodeLabel("n1") != "n1" {
		t.Errorf("with NO_COLOR n1 is %q", s.nodeLabel("n1"))
	}
}
