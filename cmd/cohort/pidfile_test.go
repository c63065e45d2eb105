package main

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A user with write access to the pidfile's directory cannot redirect the write with a symlink.
func TestPIDFileWriteDoesNotFollowSymlink(t *testing.T) {
	dir := t.TempDir()
	path, precious := filepath.Join(dir, "pid"), filepath.Join(dir, "precious")
	if err := os.WriteFile(precious, []byte("as it was"), 0o600); err != nil {
		t.Fatal(err)
	}

	over, ended := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-over:
				return
			default:
				os.Symlink(precious, path+".new") // usually exists already
			}
		}
	}()

	for range 2000 {
		replaceFile(path, pidText()) // may fail because of the symlink
	}
	close(over)
	<-ended
	if text, err := os.ReadFile(precious); err != nil || string(text) != "as it was" {
		t.Errorf("the symlink's target was overwritten: %q, %v", text, err)
	}
}

func TestPIDFileWriteDoesNotBlockOnFIFO(t *testing.T) {
	path := filepath.Join(t.TempDir(), "pid")
	if err := unix.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}

	done := make(chan error, 1)
	go func() { done <- new(pidFiles).write(path, false, nil) }()
	select {
	case err := <-done:
		if err != nil || !containsOwnPID(path) {
			t.Errorf("the pidfile was not written: %v", err)
		}
	case <-time.After(time.Minute):
		t.Fatal("writing the pidfile blocked on a FIFO")
	}
}
