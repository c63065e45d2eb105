//go:build integration

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/testenv"
)

// A user who created the FIFO before the node started could otherwise control the node.
func TestOpenFIFORejectsOtherOwner(t *testing.T) {
	if os.Getuid() != 0 {
		testenv.SkipOrFail(t, "chown requires root")
	}
	path := filepath.Join(t.TempDir(), "pipe")
	if err := unix.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}

	f, err := openFIFO([]string{path}, false, nil)
	if err != nil {
		t.Fatalf("own FIFO: %v", err)
	}

	f.file.Close()
	if err := os.Chown(path, 12345, -1); err != nil {
		t.Fatal(err)
	}
	if _, err := openFIFO([]string{path}, false, nil); err == nil || !strings.Contains(err.Error(), "belongs to another user") {
		t.Errorf("another user's FIFO: %v", err)
	}
}
